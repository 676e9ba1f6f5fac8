// Follows the events of the job on the screen. It shows the output as text, and any other event updates the view.

import { all, following } from './dom.mjs';
import { isWatched, shownProject, update } from './navigation.mjs';
import { messageOf, request } from './session.mjs';

const RETRY_MS = 2000;
/** The broker sends something every five seconds. */
const SILENCE_MS = 15_000;
/** The page keeps only the end of a longer output. */
const TEXT_LENGTH_MAX = 100_000;
/** Control and direction characters, which the views spell out too. */
const INVISIBLE = /(?![\n\r\t])[\p{Cc}\p{Bidi_Control}]/gu;

class Follower {
  text = '';
  isCut = false;
  error = '';
  lastId = '';
  isOver = false;
  /** When the job ended, according to the view. */
  endedAt = '';
  connection = new AbortController();

  /**
   * @param {string} path
   * @param {string} project
   */
  constructor(path, project) {
    this.path = path;
    this.project = project;
  }

  async run() {
    while (this === current && !this.isOver) {
      // A browser has only six connections to a host, so a hidden tab holds none.
      if (!document.hidden) await this.connect();
      drawSoon();
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  }

  async connect() {
    const connection = (this.connection = new AbortController());
    const watch = () => window.setTimeout(() => connection.abort(), SILENCE_MS);
    let watchdog = watch();
    try {
      const url = `..${this.path}${this.lastId && `?after=${encodeURIComponent(this.lastId)}`}`;
      const response = await request(url, this.project, { signal: connection.signal });
      [this.error, this.isOver] = ['', response.status === 204];
      const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
      let rest = '';
      for (let chunk = await reader?.read(); chunk && !chunk.done; chunk = await reader?.read()) {
        clearTimeout(watchdog);
        watchdog = watch();
        const lines = (rest + chunk.value).split('\n');
        rest = lines.pop() ?? '';
        for (const line of lines) if (line.startsWith('data:')) this.apply(parse(line.slice('data:'.length)));
        drawSoon();
      }
    } catch (error) {
      const status = error instanceof Error ? Number(error.cause) : 0;
      this.isOver ||= status >= 400 && status < 429;
      this.error = `The output may be incomplete: ${connection.signal.aborted ? 'the connection was closed' : messageOf(error)}.`;
    }
    clearTimeout(watchdog);
  }

  /** @param {{id: string, kind: string, value?: unknown}} event */
  apply({ id, kind, value }) {
    this.lastId = id;
    if (kind === 'output') {
      this.text += typeof value === 'string' ? value : `${JSON.stringify(value)}\n`;
      if (this.text.length > 2 * TEXT_LENGTH_MAX) [this.text, this.isCut] = [this.text.slice(-TEXT_LENGTH_MAX), true];
      return;
    }
    if (kind === 'start') [this.text, this.isCut] = ['', false];
    this.isOver = kind === 'end';
    if (!this.endedAt) update();
  }
}

/** @type {Follower | undefined} */
let current;
let frame = 0;

document.addEventListener('visibilitychange', () => document.hidden && current?.connection.abort());

export function followJob() {
  const { events: path, endedAt = '' } = all('[data-events]', HTMLElement)[0]?.dataset ?? {};
  const project = shownProject();
  const wasReplayed = current?.endedAt && current.endedAt !== endedAt;
  if (path !== current?.path || project !== current?.project || wasReplayed) {
    current?.connection.abort();
    current = path ? new Follower(path, project) : undefined;
    current?.run();
  }
  if (current) current.endedAt = endedAt;
  draw();
}

/**
 * Keeps the digits of numbers that a float cannot hold, in a browser that can.
 * @param {string} json
 */
function parse(json) {
  const { rawJSON } = /** @type {any} */ (JSON);
  /** @type {(key: string, value: unknown, context?: {source: string}) => unknown} */
  const revive = (_, value, context) => (typeof value === 'number' && context ? rawJSON(context.source) : value);
  return JSON.parse(json, revive);
}

function drawSoon() {
  cancelAnimationFrame(frame);
  frame = requestAnimationFrame(draw);
}

function draw() {
  const [output] = all('#output', HTMLElement);
  if (!output || !current) return;
  const text = current.text.replace(INVISIBLE, (character) => `\\u{${character.charCodeAt(0).toString(16)}}`);
  // The page of a job that has ended has no updates to freeze.
  const isFrozen = !current.endedAt && !isWatched() && text !== output.textContent;
  const node = output.firstChild;
  following(() => {
    if (isFrozen) return;
    // Appending keeps the user's selection.
    if (node instanceof Text && text.startsWith(node.data)) node.appendData(text.slice(node.length));
    else output.textContent = text;
  });
  const remark = isFrozen ? 'Updates are frozen, and there is newer output.' : current.isCut ? 'Only its end is shown.' : '';
  for (const note of all('#output-note', HTMLElement)) note.textContent = current.error || remark;
}

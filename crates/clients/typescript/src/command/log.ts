/** The worker command's lines, on standard error or for the application's logger. */

import { dirname } from 'node:path';

import type { Log } from '../logger.js';
import type { Observer } from '../worker/outcomes.js';
import type { Rejection } from './rejections.js';

const OUTCOMES = { release: 'released', sleep: 'sleeping', fail: 'failed', deadLetter: 'dead-lettered' } as const;
/** A longer write to a pipe can mix with those of other processes. */
const WRITE_CHARS_MAX = 4_000;

/** The lines of one response's acks share a write and a time. */
let unwritten = '';
let time = '';

/** With `--log-to logger`, the logger of each served queue. */
let loggers: ReadonlyMap<unknown, Log> | undefined;

export function logTo(byQueue: ReadonlyMap<string, Log>): void {
  loggers = byQueue;
}

function flush(): void {
  const text = unwritten;
  unwritten = '';
  if (text) process.stderr.write(text);
}

export function log(
  level: 'INFO' | 'WARNING',
  event: string,
  fields: Record<string, string | number | undefined>,
): void {
  let text = event;
  for (const name in fields) if (fields[name] !== undefined) text += ` ${name}=${quote(String(fields[name]))}`;
  try {
    if (loggers) return (loggers.get(fields.queue) ?? [...loggers.values()][0])?.line(level, text);
  } catch {
    // A logger that throws must not cost a job its outcome, so the line goes to standard error.
  }
  if (!unwritten) {
    time = new Date().toISOString();
    queueMicrotask(flush);
  }
  const line = `${time} ${level} ${text}`;
  if (unwritten.length + line.length > WRITE_CHARS_MAX) flush();
  unwritten += `${line}\n`;
  if (event !== 'succeeded') flush();
}

export function logWarning(text: string): void {
  log('WARNING', text, {});
}

export function logRejection(rejection: Rejection): void {
  log('WARNING', 'unhandled-rejection', rejection);
}

export const logAttempt: Observer = ({ queue, attributes, job, id, attempt }, outcome, ms) => {
  const failure = typeof outcome === 'object' && 'error' in outcome ? outcome : undefined;
  log(
    failure || outcome === 'unconfirmed' ? 'WARNING' : 'INFO',
    typeof outcome === 'object' ? OUTCOMES[outcome.action] : outcome,
    {
      queue,
      job: attributes.job ?? '',
      id: job?.id ?? id,
      attempt,
      seconds: (ms / 1000).toFixed(3),
      error: failure?.error,
      at: failure && placeOf(failure.details?.stack),
    },
  );
};

/** The file and line of the first frame that is neither in Node.js nor in this package. */
function placeOf(stack: string | null | undefined): string | undefined {
  const places = Array.from((stack ?? '').matchAll(/^ +at (?:.* \()?(.+:\d+):\d+\)?$/gm), ([, place = '']) => place);
  return places.find((place) => !place.startsWith('node:') && !place.startsWith(dirname(__dirname)));
}

/** A name or an error can come from a payload. It must not control a terminal, or pass for a field or a line. */
function quote(text: string): string {
  if (/^[\w.:/-]+$/.test(text)) return text;
  const escape = (char: string): string => `\\u${char.charCodeAt(0).toString(16).padStart(4, '0')}`;
  return JSON.stringify(text).replace(/[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu, escape);
}

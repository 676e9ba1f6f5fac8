/** What `job.memo` and `job.emit` do. */

import type { Codec } from '../codec.js';
import { LanewayError, checkInteger, checkOptions, textOf } from '../errors.js';
import { fromJson } from '../from-json.js';
import { type Change, toJson } from '../json.js';
import { encodeValue } from './context.js';
import { type Call, KEYS_MAX, type Run } from './run.js';
import type { Spans, Store } from './store.js';

/** The broker's limit. */
const SPANS_MAX = 32_768;
const PROPERTY_CHARS_MAX = 64;

export interface MemoOptions {
  key: string;
  /**
   * After this time the memo throws an error with the code `memo_timeout`, and its key is free again. The function is
   * not stopped, but its value and output no longer count.
   */
  timeoutMs?: number | undefined;
}

/** @internal */
export class Memos {
  readonly #run: Run;
  readonly #store: Store;
  readonly #codec: Codec;
  /** The places of this run's output, without those of failed calls. */
  readonly #kept: { spans: Spans } = { spans: [] };
  /** Whether followers still have the output of a failed call. */
  #owesReset = false;
  #unstoredKeys = 0;

  constructor(run: Run, codec: Codec) {
    this.#run = run;
    this.#store = run.store;
    this.#codec = codec;
    run.onSuccess = () => this.#flushReset();
  }

  async memo(options: string | MemoOptions, code: () => unknown): Promise<unknown> {
    if (typeof options === 'object') checkOptions('a memo', options, ['key', 'timeoutMs']);
    const { key, timeoutMs } = typeof options === 'object' ? options : { key: options, timeoutMs: undefined };
    if (timeoutMs !== undefined) checkInteger('timeoutMs', timeoutMs, 1, 2 ** 31 - 1);
    return this.#run.call(key, timeoutMs, async (call) => {
      const memos = await this.#store.load();
      const stored = memos.get(key);
      if (stored) {
        if (stored.output.length > 0)
          await this.#add(call.outer, JSON.stringify({ repeat: stored.output }), stored.output);
        return fromJson(stored.text);
      }
      if (memos.size + this.#unstoredKeys >= KEYS_MAX) throw this.#run.failBeyondLimit(key);
      this.#unstoredKeys++;
      try {
        const { text, fault } = this.#encode(await this.#invoke(key, call, code));
        // What JSON can carry is stored first, so that a replay does not repeat the call.
        if (text !== undefined) {
          const output = call.spans.map((span) => [...span]);
          const spans = output.length > 0 ? `,"output":${JSON.stringify(output)}` : '';
          await this.#store.add('memos', `{"key":${JSON.stringify(key)},"value":${text}${spans}}`);
          memos.set(key, { text, output });
        }
        if (fault) throw this.#run.fail(`the memo ${JSON.stringify(key)} ${fault}`);
        return fromJson(text ?? 'null');
      } finally {
        this.#unstoredKeys--;
      }
    });
  }

  async emit(value: unknown): Promise<void> {
    const scope = this.#run.scope();
    if (!scope) return;
    this.#store.check('output');
    let text: string;
    try {
      text = encodeValue(this.#codec, 'emitted value', value) ?? 'null';
    } catch (error) {
      throw this.#store.fail(error);
    }
    await this.#add(scope, `{"value":${text}}`);
  }

  /**
   * Takes back the output of failed calls. That waits for further output or the job's success, because after any other
   * outcome the next run replaces the text.
   */
  #flushReset(): void {
    if (!this.#owesReset) return;
    this.#owesReset = false;
    const { spans } = this.#kept;
    const entries: object[] = [{ reset: true }];
    for (let at = 0; at < spans.length; at += SPANS_MAX) entries.push({ repeat: spans.slice(at, at + SPANS_MAX) });
    // The run's end reports a failure.
    for (const entry of entries) this.#store.add('output', JSON.stringify(entry))?.catch(() => undefined);
  }

  async #invoke(key: string, call: Call, code: () => unknown): Promise<unknown> {
    const { timeoutMs } = call;
    let timer: NodeJS.Timeout | undefined;
    try {
      const value = await new Promise((resolve, reject) => {
        const abandon = (call.abandon = (error) => {
          call.failed = { error };
          reject(error as Error);
        });
        const text = `the memo ${JSON.stringify(key)} timed out after ${timeoutMs} ms`;
        if (timeoutMs) timer = setTimeout(() => abandon(new LanewayError(text, { code: 'memo_timeout' })), timeoutMs);
        Promise.resolve(call.enter(code)).then(resolve, reject);
      }).finally(() => {
        call.abandon = undefined;
        clearTimeout(timer);
      });
      // Its function may have caught the suspension.
      return call.isBlocked ? await this.#run.suspend(call) : value;
    } catch (error) {
      await this.#run.free(call, error);
      for (const scope of [this.#kept, ...call.outer]) scope.spans = without(scope.spans, call.spans);
      this.#owesReset ||= call.spans.length > 0 && this.#store.takesResets;
      throw error;
    }
  }

  #encode(value: unknown): { text?: string; fault?: string } {
    const cure = 'return plain JSON from its function, such as only the fields that the job needs';
    let fault: string | undefined;
    // A function that returns nothing is common, also under `Promise.all`.
    const changed = ({ key, type, becomes }: Change): void => {
      const place = key ? ` in ${JSON.stringify(key.slice(0, PROPERTY_CHARS_MAX))}` : '';
      if (type !== 'undefined') fault ??= `has a value of the type ${type}${place}, which ${becomes}; ${cure}`;
    };
    try {
      const text = encodeValue({ encode: (each) => toJson(each, changed) }, 'memo', value) ?? 'null';
      return { text, fault };
    } catch (error) {
      return { fault: `cannot be stored (${textOf(error)}); ${cure}` };
    }
  }

  /** Without `repeated`, the entry is a new value. */
  #add(scope: readonly Call[], entry: string, repeated?: Spans): Promise<void> | undefined {
    if (scope.some(({ failed }) => failed)) return undefined;
    this.#flushReset();
    const { nextPlace } = this.#store;
    for (const { spans } of [this.#kept, ...scope])
      for (const [from = 0, to = 0] of repeated ?? [[nextPlace, nextPlace + 1]]) extend(spans, from, to);
    return this.#store.add('output', entry);
  }
}

function extend(spans: Spans, from: number, to: number): void {
  const last = spans.at(-1);
  if (last?.[1] === from) last[1] = to;
  else spans.push([from, to]);
}

function* placesOf(spans: Spans): Generator<number> {
  for (const [from = 0, to = 0] of spans) for (let place = from; place < to; place++) yield place;
}

function without(spans: Spans, removed: Spans): Spans {
  if (removed.length === 0) return spans;
  const gone = new Set(placesOf(removed));
  const rest: Spans = [];
  for (const place of placesOf(spans)) if (!gone.has(place)) extend(rest, place, place + 1);
  return rest;
}

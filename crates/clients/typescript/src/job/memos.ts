/** What `job.memo` and `job.emit` do. */

import { AsyncLocalStorage } from 'node:async_hooks';

import type { Codec } from '../codec.js';
import { DeadLetter, invalid } from '../errors.js';
import { fromJson } from '../from-json.js';
import { encodeValue } from './context.js';

/** The broker's limits. */
const KEYS_MAX = 1_000;
const KEY_BYTES_MAX = 256;

export type List = 'output' | 'memos';
/** Half-open ranges of places in the job's output. */
type Spans = number[][];

export interface StoredMemo {
  readonly text: string;
  readonly output: Spans;
}

/** A `RunStore`, or the memory of a test's job. */
export interface Store {
  readonly nextPlace: number;
  /** Throws if the job should stop. */
  check(list: List): void;
  /** Makes the run fail with this error, or with an earlier one, which it returns. */
  fail(error: unknown): Error;
  load(): Promise<Map<string, StoredMemo>>;
  /** The caller must wait for a memo, and for output that is far ahead of the broker. */
  add(list: List, text: string): Promise<void> | undefined;
}

/** The memo calls around the running code, each with the places of what it has emitted. */
const calls = new AsyncLocalStorage<readonly { memos: Memos; spans: Spans }[]>();

/** @internal */
export class Memos {
  readonly #store: Store;
  readonly #codec: Codec;
  readonly #used = new Set<string>();
  #newKeys = 0;

  constructor(store: Store, codec: Codec) {
    this.#store = store;
    this.#codec = codec;
  }

  /** A callback cannot await it. So a failure is no unhandled rejection, and fails the run when that ends. */
  emit(value: unknown): Promise<void> {
    const emitted = this.#emit(value);
    emitted.catch(() => undefined);
    return emitted;
  }

  async memo(key: string, call: () => unknown): Promise<unknown> {
    // Half a surrogate pair would fail the request that this job shares with others.
    if (typeof key !== 'string' || !key || Buffer.byteLength(key) > KEY_BYTES_MAX || /\p{Surrogate}/u.test(key))
      throw invalid(`a memo's key must be valid Unicode of 1 to ${KEY_BYTES_MAX} bytes`);
    this.#store.check('memos');
    const memos = await this.#store.load();
    const [stored, name] = [memos.get(key), JSON.stringify(key)];
    if (this.#used.has(key)) throw invalid(`this run has already used the memo ${name}; give each call its own key`);
    if (!stored && memos.size + this.#newKeys >= KEYS_MAX)
      throw new DeadLetter(`the memo ${name} is beyond the limit of ${KEYS_MAX} for a job`);
    this.#used.add(key);
    const text = stored ? await this.#recall(stored) : await this.#call(key, call);
    return fromJson(text);
  }

  async #emit(value: unknown): Promise<void> {
    this.#store.check('output');
    let text: string;
    try {
      text = encodeValue(this.#codec, 'emitted value', value) ?? 'null';
    } catch (error) {
      throw this.#store.fail(error);
    }
    this.#note([[this.#store.nextPlace, this.#store.nextPlace + 1]]);
    await this.#store.add('output', `{"value":${text}}`);
  }

  async #recall({ text, output }: StoredMemo): Promise<string> {
    this.#note(output);
    if (output.length > 0) await this.#store.add('output', JSON.stringify({ repeat: output }));
    return text;
  }

  async #call(key: string, call: () => unknown): Promise<string> {
    const spans: Spans = [];
    let text: string;
    this.#newKeys++;
    try {
      const value = await calls.run([...(calls.getStore() ?? []), { memos: this, spans }], call);
      text = encodeValue(this.#codec, 'memo', value) ?? 'null';
    } catch (error) {
      // The handler may try it again.
      this.#used.delete(key);
      this.#newKeys--;
      throw error;
    }
    const output = spans.length > 0 ? `,"output":${JSON.stringify(spans)}` : '';
    await this.#store.add('memos', `{"key":${JSON.stringify(key)},"value":${text}${output}}`);
    return text;
  }

  #note(added: Spans): void {
    // In a test mode, a job can run inside another's call.
    for (const { spans } of (calls.getStore() ?? []).filter(({ memos }) => memos === this)) {
      for (const [from = 0, to = 0] of added) {
        const last = spans.at(-1);
        if (last?.[1] === from) last[1] = to;
        else spans.push([from, to]);
      }
    }
  }
}

/** The memos, output, waits and children of one run of a job, on their way to and from the broker. */

import { nextTurn, sleep } from '../clock.js';
import { DeadLetter, LanewayError, Postpone, errorOf, lacksRoom, textOf } from '../errors.js';
import { toJson } from '../json.js';
import type { Delivery } from '../message.js';
import { isTooLarge, mayBeOneItem, sendSplitting } from '../split.js';
import { testMode } from '../testing/switches.js';
import { type Transport, backoffMs } from '../transport.js';
import type { NewWait, Routes, WaitOutcome } from '../wire.js';
import { type JobCall, sendInPages } from './call.js';
import { runEnded } from './run.js';
import type { ChildEnd, List, Store, StoredMemo } from './store.js';

/** The broker's limits. */
const ENTRIES_MAX = 1_000;
const ITEMS_MAX = 100;
/** A larger entry travels alone. A request then stays below nginx's default limit of 1 MiB. */
const REQUEST_BYTES = 512 << 10;
/** Beyond this, `emit` waits. */
const UNSTORED_BYTES_MAX = 1 << 20;
/** Output waits this long for more, also of other jobs. */
const LINGER_MS = 10;

interface Entry {
  readonly list: List;
  readonly text: string;
  readonly bytes: number;
  onStored?: (error?: Error) => void;
}

/**
 * Stores the entries in order. Its first failure ends it.
 * @internal
 */
export class RunStore implements Store {
  nextPlace: number;
  readonly #transport: Transport;
  readonly #delivery: Delivery<string>;
  readonly #lengths: Record<List, number>;
  #memos: Promise<Map<string, StoredMemo>> | undefined;
  #outcomes: Promise<Map<string, WaitOutcome>> | undefined;
  /** A key has no list while its children run. */
  #children: Promise<Map<string, ChildEnd[] | undefined>> | undefined;
  readonly #unstored: Entry[] = [];
  #unstoredBytes = 0;
  #writing: Promise<void> | undefined;
  /** Why this job can store nothing. A handler may catch that from a memo, and do without. */
  readonly #refusal: Error | undefined;
  #error: Error | undefined;
  #isLost = false;

  constructor(transport: Transport, delivery: Delivery<string>) {
    if (!delivery.job)
      this.#refusal = new LanewayError('this job has no record for memos, output or waits: send it with keepMs', {
        code: 'no_record',
      });
    this.#transport = transport;
    this.#delivery = delivery;
    this.#lengths = { output: delivery.job?.outputs ?? 0, memos: delivery.job?.memos ?? 0 };
    this.nextPlace = this.#lengths.output;
  }

  get takesResets(): boolean {
    // Both came with feature level 10.
    return this.#delivery.takesCosts;
  }

  get signal(): AbortSignal {
    return this.#delivery.signal;
  }

  check(list: List): void {
    this.#delivery.throwIfCancelled();
    if (this.#refusal) throw list === 'output' ? this.fail(this.#refusal) : this.#refusal;
    if (this.#error) throw this.#error;
  }

  fail(error: unknown): Error {
    const { code } = error as LanewayError;
    if (isLeaseLost(error)) {
      this.#isLost = true;
      this.#delivery.cancel((this.#error ??= new LanewayError('the lease has ended', { code: 'lease_lost' })));
    } else if (code === 'payload_too_large' || isTooLarge(error)) {
      // Another attempt would meet the same limit.
      this.#error ??= new DeadLetter(`payload_too_large: ${textOf(error)}`);
    } else if (code === 'invalid_request' && (error as LanewayError).status === 400) {
      this.#error ??= new DeadLetter(`the broker refuses a memo or an emitted value: ${textOf(error)}`);
    }
    return (this.#error ??= error as Error);
  }

  load(): Promise<Map<string, StoredMemo>> {
    return (this.#memos ??= this.#readMemos().catch((error: unknown) => Promise.reject(this.fail(error))));
  }

  add(list: List, text: string): Promise<void> | undefined {
    if (this.#error) throw this.#error;
    const entry: Entry = { list, text, bytes: Buffer.byteLength(text) };
    this.#unstored.push(entry);
    this.#unstoredBytes += entry.bytes;
    if (list === 'output') this.nextPlace++;
    this.#writing ??= this.#write();
    if (list === 'output' && this.#unstoredBytes <= UNSTORED_BYTES_MAX) return undefined;
    return new Promise((resolve, reject) => (entry.onStored = (error) => (error ? reject(error) : resolve())));
  }

  async outcome({ key, kind }: NewWait): Promise<WaitOutcome | undefined> {
    return (await (this.#outcomes ??= this.#readOutcomes().catch(this.#explain))).get(`${kind} ${key}`);
  }

  async children(key: string, calls: readonly JobCall[]): Promise<ChildEnd[] | undefined> {
    const known = await (this.#children ??= this.#readChildren().catch(this.#explain));
    if (known.has(key)) return known.get(key);
    const { queue, receipt } = this.#delivery;
    const head = JSON.stringify({ receipt, key, count: calls.length }).slice(0, -1);
    await sendInPages(
      calls.map((call) => [undefined, call]),
      async (jobs, at) => {
        const request = { parameter: queue, body: `${head},"at":${at},"jobs":${jobs}}` };
        return (await this.#retry(() => this.#transport.request('POST /v1/queues/{id}/children', request), false)).jobs;
      },
    );
    return undefined;
  }

  abandon(error: Error): boolean {
    this.#delivery.abandon?.(error);
    return true;
  }

  /** The outcome ends the lease, so the output must be stored first. It throws what replaces that outcome. */
  async finish(): Promise<void> {
    while (this.#writing && !this.#delivery.signal.aborted) await this.#writing;
    const error = this.#error;
    this.#error ??= runEnded();
    // The broker refuses this too, and the worker logs the job as cancelled and not as failed.
    if (this.#isLost) throw new Postpone(0);
    if (error && !this.#delivery.signal.aborted) throw error;
  }

  /** An older node does not know the request. Another attempt may come after the upgrade. */
  readonly #explain = (cause: unknown): never => {
    if (this.#delivery.takesCosts || ![400, 404].includes((cause as LanewayError).status ?? 0)) throw cause;
    const text =
      'waits and children need feature level 10: upgrade the brokers, then run "laneway ctl cluster finalize"';
    throw new LanewayError(text, { code: 'feature_level_too_low', cause });
  };

  async #readMemos(): Promise<Map<string, StoredMemo>> {
    const memos = new Map<string, StoredMemo>();
    if (!this.#delivery.job?.memos) return memos;
    for await (const page of this.#pages('POST /v1/queues/{id}/memos'))
      for (const { key, value, output } of page.memos)
        memos.set(key, { text: toJson(value ?? null), output: output ?? [] });
    return memos;
  }

  async #readOutcomes(): Promise<Map<string, WaitOutcome>> {
    const outcomes = new Map<string, WaitOutcome>();
    for await (const page of this.#pages('POST /v1/queues/{id}/memos', { waits: true }))
      for (const outcome of page.outcomes ?? []) outcomes.set(`${outcome.kind} ${outcome.key}`, outcome);
    return outcomes;
  }

  async #readChildren(): Promise<Map<string, ChildEnd[] | undefined>> {
    const known = new Map<string, ChildEnd[] | undefined>();
    const lists = new Map<string, { ends: ChildEnd[]; seen: number }>();
    for await (const page of this.#pages('POST /v1/queues/{id}/child-results')) {
      for (const key of page.pending ?? []) known.set(key, undefined);
      for (const { key, index, count, job } of page.children) {
        const list = lists.get(key) ?? { ends: [], seen: 0 };
        lists.set(key, list);
        list.ends[index] = job;
        // A child can be replayed between two pages.
        known.set(key, ++list.seen === count ? list.ends : undefined);
      }
    }
    return known;
  }

  async *#pages<R extends `POST /v1/queues/{id}/${'memos' | 'child-results'}`>(
    route: R,
    fields?: { waits: true },
  ): AsyncGenerator<Routes[R]['response']> {
    const { queue, receipt } = this.#delivery;
    let cursor: string | undefined;
    do {
      const request = { parameter: queue, body: JSON.stringify({ receipt, ...fields, cursor }) };
      const page = await this.#retry(() => this.#transport.request(route, request));
      yield page;
      cursor = page.nextCursor ?? undefined;
    } while (cursor);
  }

  async #write(): Promise<void> {
    try {
      do {
        const isAwaited = this.#unstored.some(({ list, onStored }) => onStored ?? list === 'memos');
        await (isAwaited || testMode.standIn ? undefined : nextTick());
        let bytes = 0;
        const fits = (entry: Entry, at: number): boolean => (bytes += entry.bytes) <= REQUEST_BYTES || at === 0;
        const entries = this.#unstored.slice(0, ENTRIES_MAX).filter(fits);
        await this.#store(entries);
        for (const entry of this.#unstored.splice(0, entries.length)) {
          this.#unstoredBytes -= entry.bytes;
          this.#lengths[entry.list]++;
          entry.onStored?.();
        }
      } while (this.#unstored.length > 0);
    } catch (cause) {
      const error = this.fail(cause);
      for (const { onStored } of this.#unstored.splice(0)) onStored?.(error);
    }
    this.#writing = undefined;
  }

  #store(entries: readonly Entry[]): Promise<void> {
    const { queue, receipt } = this.#delivery;
    // Output comes first, because a memo refers to it.
    const items = (['output', 'memos'] as const).flatMap((list) => {
      const texts = entries.filter((entry) => entry.list === list).map(({ text }) => text);
      const head = `"receipt":${JSON.stringify(receipt)},"at":${this.#lengths[list]}`;
      return texts.length > 0 ? `{${head},"${list}":[${texts.join()}]}` : [];
    });
    return this.#retry(async () => {
      for (const error of await append(this.#transport, queue, items)) if (error) throw error;
    });
  }

  /** Even a job that was told to stop makes one attempt, which may save a call. */
  async #retry<T>(request: () => Promise<T>, waitsForRoom = true): Promise<T> {
    for (let failures = 0, hasWarned = false; ; failures++) {
      try {
        return await request();
      } catch (error) {
        if (isLeaseLost(error)) throw this.fail(error);
        if (!(error instanceof LanewayError) || !error.retryable) throw error;
        this.#delivery.throwIfCancelled();
        if (!hasWarned && (hasWarned = lacksRoom(error)))
          this.#transport.warn(
            `job ${this.#delivery.job?.id} waits for room for its memos, output or children: ${error.message}`,
          );
        if (!waitsForRoom && lacksRoom(error)) throw error;
        await sleep(backoffMs(failures));
      }
    }
  }
}

function isLeaseLost(error: unknown): boolean {
  return ['receipt_expired', 'invalid_receipt'].includes((error as LanewayError).code);
}

let tick: Promise<unknown> | undefined;

/** All jobs send their output at the same times, and so share requests. */
function nextTick(): Promise<unknown> {
  return (tick ??= sleep(LINGER_MS).then(() => (tick = undefined)));
}

type Results = (LanewayError | undefined)[];

interface Append {
  readonly items: string[];
  bytes: number;
  readonly results: Promise<Results>;
}

/** By queue, the request that more items can still join. */
const openAppends = new WeakMap<Transport, Map<string, Append>>();

async function append(transport: Transport, queue: string, added: readonly string[]): Promise<Results> {
  const open = openAppends.get(transport) ?? new Map<string, Append>();
  openAppends.set(transport, open);
  const bytes = added.reduce((sum, item) => sum + Buffer.byteLength(item), 0);
  let request = open.get(queue);
  if (!request || request.items.length + added.length > ITEMS_MAX || request.bytes + bytes > REQUEST_BYTES) {
    const items: string[] = [];
    const results = nextTurn().then(() => {
      if (open.get(queue)?.items === items) open.delete(queue);
      return sendSplitting(items, (part) => post(transport, queue, part), mayBeOneItem);
    });
    open.set(queue, (request = { items, bytes: 0, results }));
  }
  request.bytes += bytes;
  const end = request.items.push(...added);
  return (await request.results).slice(end - added.length, end);
}

async function post(transport: Transport, queue: string, items: readonly string[]): Promise<Results> {
  try {
    const request = { parameter: queue, body: `{"receipts":[${items.join()}]}` };
    const { results } = await transport.request('POST /v1/queues/{id}/append', request);
    return results.map(({ error }) => {
      if (!error) return undefined;
      const failure = errorOf(error.code, error.message);
      return error.retryable ? Object.assign(failure, { retryable: true }) : failure;
    });
  } catch (error) {
    if (mayBeOneItem(error) && items.length > 1) throw error;
    return items.map(() => error as LanewayError);
  }
}

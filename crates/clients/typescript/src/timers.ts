/** Messages that the broker pushes to a lane queue later. */

import { randomUUID } from 'node:crypto';

import type { Codec } from './codec.js';
import { checkInteger, checkName, checkOptions } from './errors.js';
import { fromJson } from './from-json.js';
import type { RawJson } from './json.js';
import { type ListOptions, listRows } from './kv.js';
import type { Transport } from './transport.js';
import type { TimerOperation, TimerRow } from './wire.js';

export interface ScheduleOptions {
  /** Up to 90 days. */
  delayMs: number;
  /** The default is `Default`. */
  lane?: string;
}

export interface Timer {
  readonly key: string;
  readonly lane: string;
  readonly deliverAt: Date;
  readonly messageId: string;
}

/** The pending timers of one lane queue, each under its own key. */
export class Timers<T = unknown> {
  readonly queue: string;
  readonly #transport: Transport;

  /** @internal */
  constructor(transport: Transport, queue: string) {
    this.#transport = transport;
    this.queue = checkName('a queue name', queue);
  }

  /** Replaces the key's timer, and returns the id that the message will have. */
  async schedule(key: string, data: T | RawJson, options: ScheduleOptions): Promise<string> {
    // Like a cancel, it is not repeatable, because the timer may fire between two attempts.
    const body = { operations: [scheduleOperation(this.#transport.codec, this.queue, key, data, options)] };
    return (await this.#transport.call('POST /api/v1/timers', { body }, false)).results[0]?.messageId as string;
  }

  /** Returns false if no timer was pending, as after it has fired. */
  async cancel(key: string): Promise<boolean> {
    const body = { operations: [{ op: 'cancel', queue: this.queue, timerKey: key }] };
    return (await this.#transport.call('POST /api/v1/timers', { body }, false)).results[0]?.ok === true;
  }

  async peek(key: string): Promise<(Timer & { readonly data: T }) | undefined> {
    const parameter = [this.queue, checkName("a timer's key", key)];
    const row = await this.#transport.call('GET /api/v1/timers/{queue}/{name}', { parameter });
    if (!row.payload) return undefined;
    return { ...toTimer(row), data: fromJson(Buffer.from(row.payload, 'base64').toString()) as T };
  }

  /** The first timers in key order. */
  async list(options: ListOptions = {}): Promise<Timer[]> {
    const rows = await listRows(options, (query) =>
      this.#transport.call('GET /api/v1/timers/{queue}', { parameter: this.queue, query }),
    );
    return rows.map(toTimer);
  }
}

/** @internal */
export function scheduleOperation(
  codec: Codec,
  queue: string,
  key: string,
  data: unknown,
  options: ScheduleOptions,
): TimerOperation {
  checkOptions('schedule', options, ['delayMs', 'lane']);
  return {
    op: 'schedule',
    queue,
    timerKey: key,
    partition: String(options.lane ?? '') || undefined,
    delayMs: checkInteger('delayMs', Math.ceil(Math.max(options.delayMs, 0)), 0, Number.MAX_SAFE_INTEGER),
    txn: randomUUID(),
    payload: Buffer.from(codec.encode(data)).toString('base64'),
  };
}

function toTimer(row: TimerRow): Timer {
  const { timerKey, partition, deliverAt, messageId } = row as Required<TimerRow>;
  return { key: timerKey, lane: partition, deliverAt: new Date(deliverAt), messageId };
}

/** Waits at the broker for a cancel of the jobs that have run for a while. */

import type { Delivery } from '../message.js';
import type { Transport } from '../transport.js';
import type { Batch } from './source.js';

/** A job is watched once it has run for this long. Watches also start no more often. */
const INTERVAL_MS = 500;
const WAIT_SECONDS = 10;
const RECEIPTS_MAX = 100;

export interface WatchEvents<R> {
  /** It is only a hint. A renewal tells whether these leases have ended. */
  ended(batches: Batch<R>[]): void;
}

export class Watches<R> {
  readonly #transport: Transport;
  readonly #queue: string;
  readonly #events: WatchEvents<R>;
  /** The deliveries of each open watch. */
  readonly #open = new Map<AbortController, Delivery<R>[]>();
  #node = 0;
  #startedAt = -Infinity;
  /** It grows while watches fail, as behind a proxy that refuses them. */
  #intervalMs = INTERVAL_MS;

  constructor(transport: Transport, queue: string, events: WatchEvents<R>) {
    this.#transport = transport;
    this.#queue = queue;
    this.#events = events;
  }

  tick(now: number, running: Iterable<Batch<R>>): void {
    if (now < this.#startedAt + this.#intervalMs) return;
    const due: [Delivery<R>, Batch<R>][] = [];
    for (const batch of running) {
      const isLong = now - Math.max(batch.startedAt, batch.receivedAt) >= INTERVAL_MS;
      // A transaction ends the delivery itself.
      if (isLong && batch.current?.job && !batch.current.transaction && !batch.cancelled)
        due.push([batch.current, batch]);
    }
    const watched = new Set(this.#transport.hasLeft(this.#node) ? [] : [...this.#open.values()].flat());
    if (due.every(([delivery]) => watched.has(delivery))) return;
    this.close();
    [this.#startedAt, this.#node] = [now, this.#transport.pick()];
    for (let at = 0; at < due.length; at += RECEIPTS_MAX) void this.#watch(due.slice(at, at + RECEIPTS_MAX));
    this.#intervalMs = INTERVAL_MS;
  }

  close(): void {
    for (const controller of this.#open.keys()) controller.abort();
    this.#open.clear();
  }

  async #watch(jobs: [Delivery<R>, Batch<R>][]): Promise<void> {
    const [controller, intervalMs] = [new AbortController(), this.#intervalMs];
    const deliveries = jobs.map(([delivery]) => delivery);
    this.#open.set(controller, deliveries);
    try {
      const { ended } = await this.#transport.request('POST /v1/queues/{id}/watch', {
        parameter: this.#queue,
        body: { receipts: deliveries.map(({ receipt }) => String(receipt)), waitTime: WAIT_SECONDS },
        node: this.#node,
        waitMs: WAIT_SECONDS * 1000,
        signal: controller.signal,
        isBackground: true,
      });
      const hinted = jobs.filter(
        ([delivery, { current }]) => delivery === current && ended.includes(String(delivery.receipt)),
      );
      if (hinted.length > 0 && !controller.signal.aborted) this.#events.ended(hinted.map(([, batch]) => batch));
    } catch {
      // The regular renewals also find a cancel.
      if (!controller.signal.aborted) this.#intervalMs = Math.min(intervalMs * 2, WAIT_SECONDS * 1000);
    }
    this.#open.delete(controller);
  }
}

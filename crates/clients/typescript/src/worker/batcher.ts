/** Gathers a worker's messages for a batch handler, and halves a batch that fails until only single messages do. */

import { Postpone, invalid, textOf } from '../errors.js';
import type { BatchHandler, BatchMessage, Delivery } from '../message.js';
import type { Batch } from './source.js';

export const NO_JOBS = 'a batch handler cannot run named jobs';

export interface Batching {
  readonly handler: BatchHandler;
  readonly size: number;
  readonly waitMs: number;
}

/** JavaScript can throw any value, even `undefined`. */
export type Failed = { readonly thrown: unknown } | undefined;

/** The worker's side. As there, a `Batch` is one lane's messages from one receive. */
export interface BatcherHost<R> {
  readonly ready: ReadonlySet<Batch<R>>;
  claim(): Batch<R> | undefined;
  /** What to wait for, if anything, before the next call. */
  pause(): Promise<unknown> | undefined;
  mustStop(batch: Batch<R>): boolean;
  /** Runs the handler within the timeout. */
  call(deliveries: Delivery<R>[], handle: () => unknown): Promise<unknown>;
  /** Completes or fails the batch's current message. */
  conclude(batch: Batch<R>, failed: Failed): void;
  /** Ends a claim. The remaining messages are ready again, or released. */
  leave(batch: Batch<R>): void;
  warn(text: string): void;
  wake(): void;
}

interface Item<R> {
  readonly batch: Batch<R>;
  readonly index: number;
}

export class Batcher<R> {
  readonly #batching: Batching;
  readonly #host: BatcherHost<R>;
  /** The calls that run. */
  busy = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(batching: Batching, host: BatcherHost<R>) {
    this.#batching = batching;
    this.#host = host;
  }

  /** Starts the handler for each batch that is full or has waited long enough. */
  startDue(concurrency: number): void {
    const { size, waitMs } = this.#batching;
    clearTimeout(this.#timer);
    while (this.busy < concurrency && this.#host.ready.size > 0) {
      let [count, oldest] = [0, Infinity];
      for (const { deliveries, completed, receivedAt } of this.#host.ready) {
        count += deliveries.length - completed;
        oldest = Math.min(oldest, receivedAt);
      }
      const leftMs = oldest + waitMs - performance.now();
      if (count < size && leftMs > 0) {
        this.#timer = setTimeout(() => this.#host.wake(), leftMs);
        return;
      }
      const items: Item<R>[] = [];
      for (let batch; items.length < size && (batch = this.#host.claim());) {
        for (let index = batch.completed; index < batch.deliveries.length && items.length < size; index++)
          items.push({ batch, index });
      }
      if (items.length === 0) return;
      void this.#run(items);
    }
  }

  async #run(whole: Item<R>[]): Promise<void> {
    this.busy++;
    const isOpen = ({ batch }: Item<R>): boolean => !batch.ending && !batch.postponed;
    const parts = [whole];
    for (let next = parts.pop(); next; next = parts.pop()) {
      for (let wait = this.#host.pause(); wait; wait = this.#host.pause()) await wait;
      const part = next.filter((item) => isOpen(item) && !this.#host.mustStop(item.batch));
      const failed = await this.#call(part);
      if (failed && part.length > 1 && !(failed.thrown instanceof Postpone)) {
        if (next === whole)
          this.#host.warn(`a batch of ${part.length} messages failed, so its halves run: ${textOf(failed.thrown)}`);
        for (const item of part) this.#restore(item);
        parts.push(part.slice(part.length >> 1), part.slice(0, part.length >> 1));
        continue;
      }
      for (const item of part) {
        if (!isOpen(item)) continue;
        // A renewal can revive a lease after earlier messages were left out.
        if (item.index !== item.batch.completed) this.#restore(item);
        else this.#host.conclude(item.batch, failed ?? deliveryOf(item).failed);
      }
    }
    for (const batch of new Set(whole.map(({ batch }) => batch))) this.#host.leave(batch);
    this.busy--;
    this.#host.wake();
  }

  /** The last call may have changed the message, and may still do so if it has timed out. */
  #restore(item: Item<R>): void {
    item.batch.deliveries[item.index] = deliveryOf(item).copy();
  }

  async #call(part: Item<R>[]): Promise<Failed> {
    const deliveries = part.map(deliveryOf).filter(({ transaction }) => transaction !== 'committed');
    try {
      if (deliveries.some(({ job, attributes }) => job && attributes.job !== undefined)) throw invalid(NO_JOBS);
      if (deliveries.length > 0)
        await this.#host.call(deliveries, () => this.#batching.handler(deliveries.map(failable)));
      return undefined;
    } catch (thrown) {
      // A commit that the handler did not wait for decides which messages run again.
      for (const { commit } of deliveries) if (typeof commit === 'object') await commit.catch(() => undefined);
      return { thrown };
    }
  }
}

function deliveryOf<R>({ batch, index }: Item<R>): Delivery<R> {
  return batch.deliveries[index] as Delivery<R>;
}

/** Only a batch's messages have `fail`, which a plain handler's worker would ignore. */
export function failable<R>(delivery: Delivery<R>): BatchMessage {
  return Object.assign(delivery, { fail: (thrown: unknown) => void (delivery.failed = { thrown }) });
}

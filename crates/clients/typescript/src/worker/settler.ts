/** Reports finished messages to the broker, and retries until it has a definite response. */

import { setTimeout as sleep } from 'node:timers/promises';

import { backoffMs } from '../transport.js';
import type { Load } from './planner.js';
import { type Batch, REQUEST_WEIGHT_MAX, type Settlement, type Source, type Verdict } from './source.js';

/** Other outcomes wait no longer for a request, whose node or partition may hang. */
const LATE_MS = 1_000;

export interface SettlerEvents<R> {
  /** The broker needs to hear no more about the batch. */
  settled(batch: Batch<R>): void;
  lost(batch: Batch<R>): void;
  /** Returns whether the request should be retried. */
  failed(error: unknown): boolean;
  wake(): void;
}

export class Settler<R> {
  readonly #source: Source<R>;
  readonly #events: SettlerEvents<R>;
  readonly #fresh = new Set<Batch<R>>();
  /** These are retried in requests of their own, so that a partition that is down does not delay the other acks. */
  readonly #failed = new Set<Batch<R>>();
  #retrying = false;
  #closed = false;

  constructor(source: Source<R>, events: SettlerEvents<R>) {
    this.#source = source;
    this.#events = events;
  }

  /** Notes that the batch has made progress. */
  update(batch: Batch<R>): void {
    if (batch.settling) return;
    if (batch.ending || batch.completed > batch.confirmed) {
      this.#fresh.add(batch);
    } else {
      this.#fresh.delete(batch);
      if (!batch.current) this.#events.settled(batch);
    }
  }

  get fillsRequest(): boolean {
    return this.#fresh.size >= REQUEST_WEIGHT_MAX;
  }

  get outcomes(): Load['outcomes'] {
    const { takesResults } = this.#source;
    for (const batch of this.#fresh) if (fitsReceive(batch, takesResults)) return 'acks';
    return this.#fresh.size > 0 ? 'other' : undefined;
  }

  /** Takes the acks for a receive to carry. Its caller must pass them to `apply`. */
  takeAcks(): Settlement<R>[] {
    const { takesResults } = this.#source;
    return this.#take(this.#fresh, (batch) => fitsReceive(batch, takesResults));
  }

  /** Makes the first attempt for as many outcomes as fit in a request. */
  async sendNext(): Promise<void> {
    await this.#send(this.#take(this.#fresh));
  }

  /** A settlement without a verdict is retried. */
  apply(settlements: readonly Settlement<R>[], verdicts: readonly Verdict[]): void {
    settlements.forEach(({ batch, to, ending }, index) => {
      const verdict = verdicts[index] ?? 'retry';
      if (verdict === 'retry') {
        this.#failed.add(batch);
      } else if (ending) {
        this.#events.settled(batch);
      } else {
        batch.settling = false;
        batch.confirmed = Math.max(batch.confirmed, to);
        if (verdict === 'lost') this.#events.lost(batch);
        this.update(batch);
      }
    });
    if (this.#failed.size > 0 && !this.#retrying) void this.#retry();
  }

  close(): void {
    this.#closed = true;
  }

  #take(from: Set<Batch<R>>, wanted: (batch: Batch<R>) => boolean = () => true): Settlement<R>[] {
    const settlements: Settlement<R>[] = [];
    let weight = 0;
    for (const batch of from) {
      if (!wanted(batch)) continue;
      weight += this.#source.weight(batch);
      if (weight > REQUEST_WEIGHT_MAX && settlements.length > 0) break;
      from.delete(batch);
      batch.settling = true;
      settlements.push({ batch, from: batch.confirmed, to: batch.completed, ending: batch.ending });
    }
    return settlements;
  }

  /** Returns whether nothing needs a retry. A late request goes on in the background. */
  #send(settlements: Settlement<R>[]): Promise<boolean> {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, LATE_MS, false).unref();
      void this.#attempt(settlements)
        .then(resolve)
        .finally(() => clearTimeout(timer));
    });
  }

  async #attempt(settlements: Settlement<R>[]): Promise<boolean> {
    const judge = (error: unknown): Verdict => (this.#events.failed(error) ? 'retry' : 'lost');
    const verdicts = await this.#source
      .settle(settlements, judge)
      .catch((error) => Array<Verdict>(settlements.length).fill(judge(error)));
    this.apply(settlements, verdicts);
    return !verdicts.includes('retry');
  }

  async #retry(): Promise<void> {
    this.#retrying = true;
    let failures = 1;
    while (this.#failed.size > 0) {
      // The worker's own timer keeps the process alive for as long as this matters.
      if (failures > 0) await sleep(backoffMs(failures - 1), undefined, { ref: false });
      if (this.#closed) return;
      failures = (await this.#send(this.#take(this.#failed))) ? 0 : failures + 1;
      this.#events.wake();
    }
    this.#retrying = false;
  }
}

function fitsReceive({ ending, deliveries }: Batch<unknown>, takesResults = false): boolean {
  return (
    !ending &&
    deliveries.every(
      ({ result, progress, log, charge }) => !progress && (takesResults || !(result || log || charge !== undefined)),
    )
  );
}

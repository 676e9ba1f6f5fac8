/** Renews the leases of all batches that a worker holds, and reports those that end. */

import type { Transport } from '../transport.js';
import { hasNewLines } from './job-log.js';
import type { Batch, Source } from './source.js';

/** How often a worker calls `tick`. */
export const TICK_MS = 100;
const RETRY_MS_MAX = 2_000;
/** A renewal also tells the broker that a busy worker is alive. */
const INTERVAL_MS_MAX = 10_000;
const PROGRESS_INTERVAL_MS = 1_000;

export interface LeaseEvents<R> {
  lost(batch: Batch<R>): void;
  failed(error: unknown): void;
}

export class Leases<R> {
  readonly #transport: Transport;
  readonly #source: Source<R>;
  readonly #events: LeaseEvents<R>;
  /** Each batch, with a token of the receive that returned it. */
  readonly #held = new Map<Batch<R>, object>();

  constructor(transport: Transport, source: Source<R>, events: LeaseEvents<R>) {
    this.#transport = transport;
    this.#source = source;
    this.#events = events;
  }

  get size(): number {
    return this.#held.size;
  }

  batches(): Iterable<Batch<R>> {
    return this.#held.keys();
  }

  /** The lease began between `requestedAt` and now. If that is long ago, an early renewal finds out whether it still holds. */
  add(batches: readonly Batch<R>[], requestedAt: number): void {
    const receive = {};
    for (const batch of batches) {
      batch.expiresAt = batch.receivedAt + this.#source.leaseMs;
      batch.renewAt = requestedAt + Math.min(this.#source.leaseMs / 3, INTERVAL_MS_MAX);
      this.#held.set(batch, receive);
    }
  }

  delete(batch: Batch<R>): void {
    this.#held.delete(batch);
  }

  /** Whether a renewal or an outcome is due, or has had no response. */
  hasDue(now: number): boolean {
    for (const { isLost, renewals, renewAt, ending, completed, confirmed } of this.#held.keys())
      if (!isLost && (renewals > 0 || now >= renewAt || ending || completed > confirmed)) return true;
    return false;
  }

  tick(now: number): void {
    const due = new Map<object, Batch<R>[]>();
    for (const [batch, receive] of this.#held) {
      if (now + TICK_MS >= batch.expiresAt && !batch.current?.outlastsOutage) this.#events.lost(batch);
      const { current } = batch;
      const hasNews = current && (current.progress !== undefined || hasNewLines(current));
      const hasProgress = hasNews && !batch.cancelled && !batch.settling;
      if (now < batch.renewAt && !(hasProgress && now >= batch.progressAt)) continue;
      if (hasProgress) batch.progressAt = now + PROGRESS_INTERVAL_MS;
      const batches = due.get(receive);
      if (batches) batches.push(batch);
      else due.set(receive, [batch]);
    }
    for (const batches of due.values()) void this.#renew(batches, now);
  }

  renewNow(batches: readonly Batch<R>[]): void {
    const now = performance.now();
    for (const batch of batches) if (!batch.isLost) batch.renewAt = now;
    this.tick(now);
  }

  async #renew(batches: Batch<R>[], now: number): Promise<void> {
    const { leaseMs } = this.#source;
    // A hung node may take longer to time out than the lease lasts. So the next attempt does not wait for this one, and uses another node.
    const node = this.#transport.pick(this.#transport.pick() + (batches[0]?.renewals ?? 0));
    for (const batch of batches) {
      batch.renewals++;
      batch.renewAt = now + Math.min(leaseMs / 6, RETRY_MS_MAX);
    }
    try {
      const verdicts = await this.#source.renew(batches, node);
      for (const [index, batch] of batches.entries()) {
        if (verdicts[index] === 'lost') {
          batch.renewAt = Infinity;
          batch.isLost = true;
          if (this.#held.has(batch)) this.#events.lost(batch);
        } else if (verdicts[index] === 'ok') {
          batch.expiresAt = Math.max(batch.expiresAt, now + leaseMs);
          batch.renewAt = now + Math.min(leaseMs / 3, INTERVAL_MS_MAX);
          batch.renewals = 0;
        }
      }
    } catch (error) {
      if (this.#transport.hasLeft(node)) for (const batch of batches) if (batch.renewals === 1) batch.renewAt = now;
      this.#events.failed(error);
    }
  }
}

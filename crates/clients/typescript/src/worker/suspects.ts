/**
 * Keeps a job that kills its process from making dead letters of others. A suspect is a job whose last two attempts
 * ended with their lease. A process starts one at a time, and no last attempt beside it. Every wait is bounded,
 * because a job may itself wait for one that it keeps out.
 */

import type { Batch } from './source.js';

/** How long a job is isolated, by its expiries. A few deploys cause those too, so only more get the time for a slow crash. */
const ISOLATION_MS = [0, 0, 1_000, 1_000];
const ISOLATION_MS_MAX = 60_000;
/** The gate opens this much earlier, so that the jobs that it has deferred do not just miss it. */
const EARLY_MS = 100;
/** A job that the gate refuses is ready again after this time. */
export const DEFER_MS = 1_000;

export class SuspectGate {
  /** The suspects and last attempts that are not settled. */
  readonly #atRisk = new Set<Batch<unknown>>();
  /** Those that came before the suspect or with it. Later ones could keep it waiting for ever. */
  #awaited = new Set<Batch<unknown>>();
  #suspect: Batch<unknown> | undefined;
  #opensAt = Infinity;

  get hasSuspect(): boolean {
    return this.#suspect !== undefined;
  }

  /** Takes the batches of one receive, and returns those that must go back. */
  admit<R>(batches: readonly Batch<R>[]): Batch<R>[] {
    const atRisk = batches.filter((batch) => isolationMs(batch) > 0 || isLast(batch));
    for (const batch of atRisk) this.#atRisk.add(batch);
    if (!this.#suspect || performance.now() >= this.#opensAt) {
      const next = atRisk.find(isolationMs);
      if (!next) return [];
      if (this.#suspect && !isLast(this.#suspect)) this.#atRisk.delete(this.#suspect);
      this.#suspect = next;
      // It may never find a free handler.
      this.#opensAt = next.receivedAt + 2 * isolationMs(next);
      this.#awaited = new Set(this.#atRisk);
      this.#awaited.delete(next);
    }
    return atRisk.filter((batch) => batch !== this.#suspect);
  }

  holds(batch: Batch<unknown>): boolean {
    return batch === this.#suspect;
  }

  tryStart(batch: Batch<unknown>): boolean {
    if (!this.holds(batch)) return true;
    const now = performance.now();
    if (this.#awaited.size > 0 && now < batch.receivedAt + isolationMs(batch)) return false;
    this.#opensAt = now + isolationMs(batch) - EARLY_MS;
    return true;
  }

  delaysOthers(batch: Batch<unknown>): boolean {
    return this.holds(batch) || this.#awaited.has(batch);
  }

  leave(batch: Batch<unknown>): void {
    this.#atRisk.delete(batch);
    this.#awaited.delete(batch);
    if (!this.holds(batch)) return;
    this.#suspect = undefined;
    this.#awaited.clear();
  }
}

function isLast({ deliveries }: Batch<unknown>): boolean {
  return deliveries.some(({ job }) => job?.confirmStart);
}

/** 0 unless it is a suspect. One on its last attempt gets no later chance of a longer time. */
function isolationMs(batch: Batch<unknown>): number {
  const expiries = batch.deliveries.reduce((most, { job }) => Math.max(most, job?.expiries ?? 0), 0);
  const ms = ISOLATION_MS[expiries] ?? ISOLATION_MS_MAX;
  return ms > 0 && isLast(batch) ? ISOLATION_MS_MAX : ms;
}

/**
 * Keeps a job that kills its process from making dead letters of others. A suspect is a job whose last two attempts
 * ended with their lease. A process holds one at a time, and no last attempt beside it.
 */

import type { Batch } from './source.js';

const SUSPECT_EXPIRIES = 2;
/** A job that the gate refuses is ready again after this time. */
export const DEFER_MS = 1_000;

export class SuspectGate {
  /** The suspects and last attempts that are not settled. */
  readonly #atRisk = new Set<Batch<unknown>>();
  /** Those that came before the suspect or with it. Later ones could keep it waiting for ever. */
  #awaited = new Set<Batch<unknown>>();
  #suspect: Batch<unknown> | undefined;

  /** Takes the batches of one receive, and returns those that must go back. */
  admit<R>(batches: readonly Batch<R>[]): Batch<R>[] {
    const atRisk = batches.filter((batch) => isSuspect(batch) || batch.deliveries.some(({ job }) => job?.confirmStart));
    for (const batch of atRisk) this.#atRisk.add(batch);
    if (!this.#suspect) {
      this.#suspect = atRisk.find(isSuspect);
      if (!this.#suspect) return [];
      this.#awaited = new Set(this.#atRisk);
      this.#awaited.delete(this.#suspect);
    }
    return atRisk.filter((batch) => batch !== this.#suspect);
  }

  holds(batch: Batch<unknown>): boolean {
    return batch === this.#suspect;
  }

  mustWait(batch: Batch<unknown>): boolean {
    return this.holds(batch) && this.#awaited.size > 0;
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

function isSuspect({ deliveries }: Batch<unknown>): boolean {
  return deliveries.some(({ job }) => (job?.expiries ?? 0) >= SUSPECT_EXPIRIES);
}

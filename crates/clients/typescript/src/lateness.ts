/** How long a request waits before it is repeated, while a node is silent. */

import { createHash } from 'node:crypto';

export const LATE_MS = 500;
const STEP_MS = 100;
/** A request that is not repeated in the same form leaves its entry behind. */
const REQUESTS_MAX = 4_096;

export interface Attempt {
  readonly startedAt: number;
  /** A repeat is recognized by these. */
  readonly request: { readonly path: string; readonly body: string | undefined };
}

export class Lateness {
  /** It grows with each round of repeats, in case all nodes are slow. */
  #sharedMs = LATE_MS;
  /** It doubles with each repeat, so that a slow request ends also among quick ones. */
  readonly #ownMs = new Map<string, number>();

  /** Returns those to repeat in this round. */
  select<T extends Attempt>(attempts: readonly T[], now: number): T[] {
    const late = attempts.flatMap((attempt) => {
      if (now - attempt.startedAt < this.#sharedMs) return [];
      const key = keyOf(attempt);
      const ownMs = this.#ownMs.get(key) ?? STEP_MS;
      return now - attempt.startedAt < ownMs ? [] : [{ attempt, key, ownMs }];
    });
    if (late.length > 0) this.#sharedMs += STEP_MS;
    if (this.#ownMs.size >= REQUESTS_MAX) this.#ownMs.clear();
    for (const { key, ownMs } of late) this.#ownMs.set(key, 2 * ownMs);
    return late.map(({ attempt }) => attempt);
  }

  /** A repeat shows how long a node that works takes. */
  onResponse(attempt: Attempt, now: number): void {
    if (this.#ownMs.size > 0 && this.#ownMs.delete(keyOf(attempt)))
      this.#sharedMs = Math.max(LATE_MS, 2 * (now - attempt.startedAt));
  }
}

function keyOf({ request: { path, body = '' } }: Attempt): string {
  return createHash('sha256').update(path).update(body).digest('base64');
}

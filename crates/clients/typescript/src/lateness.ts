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
  /** Their hash, once it was needed. */
  key?: string;
}

export class Lateness {
  /** It grows with each round of repeats, in case all nodes are slow. */
  #sharedMs = LATE_MS;
  /** It doubles with each repeat, so that a slow request ends also among quick ones. */
  readonly #ownMs = new Map<string, number>();

  isLate(attempt: Attempt, now: number): boolean {
    const waitedMs = now - attempt.startedAt;
    return waitedMs >= this.#sharedMs && waitedMs >= (this.#ownMs.get(keyOf(attempt)) ?? 0);
  }

  onRound(late: readonly Attempt[]): void {
    this.#sharedMs += STEP_MS;
    if (this.#ownMs.size >= REQUESTS_MAX) this.#ownMs.clear();
    for (const key of new Set(late.map(keyOf))) this.#ownMs.set(key, 2 * (this.#ownMs.get(key) ?? STEP_MS));
  }

  /** A repeat shows how long a node that works takes. */
  onResponse(attempt: Attempt, now: number): void {
    if (this.#ownMs.size > 0 && this.#ownMs.delete(keyOf(attempt)))
      this.#sharedMs = Math.max(LATE_MS, 2 * (now - attempt.startedAt));
  }
}

function keyOf(attempt: Attempt): string {
  const { path, body = '' } = attempt.request;
  return (attempt.key ??= createHash('sha256').update(path).update(body).digest('base64'));
}

/**
 * How long a request waits before it is repeated, while a node is silent.
 *
 * A balancer may send any repeat to the silent node again, so the first repeats follow each other quickly.
 */

import { createHash } from 'node:crypto';

export const LATE_MS = 500;
const REPEAT_LATE_MS = 250;
/** A request's own wait doubles from here, so it passes `REPEAT_LATE_MS` with the eighth repeat. */
const OWN_FIRST_MS = 1;
/** Each repeat adds this to the wait of all requests, and each response takes it off twice. */
const STEP_MS = 30;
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
  /** How long a node that works takes. */
  #usualMs: number;
  /** It grows while there are over two repeats for each response, as when all nodes are slow. */
  #sharedMs = 0;
  /** It doubles with each repeat, so that a slow request ends also among quick ones. */
  readonly #ownMs = new Map<string, number>();

  constructor(lastResponseMs: number) {
    this.#usualMs = Math.min(lastResponseMs, LATE_MS / 2);
  }

  isLate(attempt: Attempt, now: number): boolean {
    const waitedMs = now - attempt.startedAt;
    if (waitedMs < Math.max(REPEAT_LATE_MS, this.#sharedMs, 2 * this.#usualMs)) return false;
    return waitedMs >= (this.#ownMs.get(keyOf(attempt)) ?? LATE_MS);
  }

  onMove(attempt: Attempt): void {
    this.#sharedMs += STEP_MS;
    if (this.#ownMs.size >= REQUESTS_MAX) this.#ownMs.clear();
    this.#ownMs.set(keyOf(attempt), 2 * (this.#ownMs.get(keyOf(attempt)) ?? OWN_FIRST_MS));
  }

  onResponse(attempt: Attempt, tookMs: number): void {
    this.#sharedMs = Math.max(0, this.#sharedMs - 2 * STEP_MS);
    if (this.#ownMs.size > 0 && this.#ownMs.delete(keyOf(attempt))) this.#usualMs = tookMs;
  }
}

function keyOf(attempt: Attempt): string {
  const { path, body = '' } = attempt.request;
  return (attempt.key ??= createHash('sha256').update(path).update(body).digest('base64'));
}

/**
 * Decides how many long polls a worker keeps open, and at which nodes.
 *
 * A poll that waits at a partition's leader shares the commit of the send. So a worker that keeps up divides its spare
 * handlers among polls at several nodes. Under a backlog, few large requests cost less.
 */

import { LanewayError } from '../errors.js';

const NODES_MAX = 3;
/** Two for each node, so that one waits while the other leases. */
const POLLS_MAX = 2 * NODES_MAX;
/** A worker keeps one poll after this long without a message, and for this long after a failure. */
const RECENT_MS = 10_000;
/** A response of this size suggests a backlog, as a full one does. */
const LARGE_RESPONSE = 8;
/** So many such responses show a backlog. Any other response cancels two. */
const BACKLOG_SCORE = 3;

export interface Poll {
  /** Its node, counted from the client's current one. */
  readonly offset: number;
  readonly controller: AbortController;
}

export class Polls {
  readonly #open = new Set<Poll>();
  #nodes = NODES_MAX;
  #score = BACKLOG_SCORE;
  #deliveredAt = -Infinity;
  #failedAt = -Infinity;

  get count(): number {
    return this.#open.size;
  }

  get hasBacklog(): boolean {
    return this.#score >= BACKLOG_SCORE;
  }

  /** Whether a receive with acks, which cannot wait, is of use. An open poll suggests that the backlog has ended. */
  get expectsMessages(): boolean {
    return this.#score >= (this.count > 0 ? 2 : 1) * BACKLOG_SCORE;
  }

  allowsSeveral(now: number): boolean {
    return now < this.#deliveredAt + RECENT_MS && now >= this.#failedAt + RECENT_MS;
  }

  /** How many more polls so many spare handlers can use. */
  missing(spare: number): number {
    return Math.min(Math.max(spare, 1), POLLS_MAX) - this.count;
  }

  open(): Poll {
    const open = [...this.#open];
    const counts = Array.from({ length: this.#nodes }, (_, at) => open.filter(({ offset }) => offset === at).length);
    const poll = { offset: counts.indexOf(Math.min(...counts)), controller: new AbortController() };
    this.#open.add(poll);
    return poll;
  }

  close(poll: Poll): void {
    this.#open.delete(poll);
  }

  abort(): void {
    for (const { controller } of this.#open) controller.abort();
  }

  /** Takes the result of any receive. */
  noteResponse(asked: number, received: number, now: number): void {
    const change = received >= Math.min(asked, LARGE_RESPONSE) ? 1 : -2;
    this.#score = Math.min(Math.max(this.#score + change, 0), 2 * BACKLOG_SCORE);
    if (received > 0) this.#deliveredAt = now;
  }

  noteFailure(error: unknown, now: number): void {
    // The addresses include a site that does not serve, which its probes do not show.
    if (error instanceof LanewayError && ['standby', 'superseded'].includes(error.code)) this.#nodes = 1;
    this.#failedAt = now;
  }
}

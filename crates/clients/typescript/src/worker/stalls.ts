/** Keeps handlers that block the event loop from ending each other's leases. */

import { setTimeout as sleep } from 'node:timers/promises';

import { TICK_MS } from './leases.js';

const CATCH_UP_POLL_MS = 5;

/** The workers of a process share its event loop, so each waits for all. */
const watched = new Set<Stalls>();
let pause: Promise<void> | undefined;

/** After a stall, returns a short wait until the workers have sent what is due. Ask again, and start a handler in that turn. */
export function catchUp(): Promise<void> | undefined {
  const now = performance.now();
  for (const stalls of watched)
    if (!pause && stalls.isBehind(now)) pause = sleep(CATCH_UP_POLL_MS).then(() => (pause = undefined));
  return pause;
}

interface StallsHost {
  tick(): void;
  hasDue(now: number): boolean;
}

export class Stalls {
  /** How many handlers may run at once. */
  limit = Infinity;
  /** A tick that is this late shows a stall. It also bounds the time for catching up. */
  readonly #stallMs: number;
  /** A renewal is due after a third of the lease, so handlers can block for another third without harm. */
  readonly #budgetMs: number;
  readonly #host: StallsHost;
  #tickedAt = 0;
  #catchUpUntil = 0;
  #window = { ms: 0, stalledMs: 0, handlers: 0 };

  constructor(leaseMs: number, host: StallsHost) {
    this.#stallMs = Math.max(leaseMs / 30, TICK_MS);
    this.#budgetMs = leaseMs / 3;
    this.#host = host;
  }

  open(now: number): void {
    this.#tickedAt = now;
    watched.add(this);
  }

  close(): void {
    watched.delete(this);
  }

  isBehind(now: number): boolean {
    if (now - this.#tickedAt > TICK_MS + this.#stallMs) this.#host.tick();
    return now < this.#catchUpUntil && this.#host.hasDue(now);
  }

  noteRunning(handlers: number): void {
    this.#window.handlers = Math.max(this.#window.handlers, handlers);
  }

  /** Returns the time since the last tick. A window begins with a handler, because an idle loop proves nothing. */
  tick(now: number, handlers: number): number {
    const ms = now - this.#tickedAt;
    const isStall = ms > TICK_MS + this.#stallMs;
    const window = this.#window;
    this.#tickedAt = now;
    if (isStall) this.#catchUpUntil = now + this.#stallMs;
    if (window.handlers > 0) window.ms += ms;
    if (window.handlers > 0 && isStall) window.stalledMs += ms;
    if (window.ms < this.#budgetMs) return ms;
    // A window without a stall gives an infinite limit.
    if (window.stalledMs > this.#budgetMs || this.limit < Infinity)
      this.limit = Math.max(1, Math.floor((window.handlers * this.#budgetMs) / window.stalledMs));
    this.#window = { ms: 0, stalledMs: 0, handlers };
    return ms;
  }
}

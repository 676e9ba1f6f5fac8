/** Keeps handlers that block the event loop from ending each other's leases. */

import type { AsyncResource } from 'node:async_hooks';
import { setTimeout as sleep } from 'node:timers/promises';

import { TICK_MS } from './leases.js';
import { LoopTime } from './loop-time.js';
import type { Batch } from './source.js';

const CATCH_UP_POLL_MS = 5;

/** The workers of a process share its event loop, so each waits for all. */
const watched = new Set<Stalls>();
let pause: Promise<void> | undefined;

/** After a stall, returns a short wait until the workers have sent what is due. Ask again, and start a handler in that turn. */
export function catchUp(now = performance.now()): Promise<void> | undefined {
  for (const stalls of watched)
    if (!pause && stalls.isBehind(now)) pause = sleep(CATCH_UP_POLL_MS).then(() => (pause = undefined));
  return pause;
}

interface StallsHost {
  tick(): void;
  hasDue(now: number): boolean;
}

export class Stalls {
  #limit = Infinity;
  /** The handlers that have mostly waited, perhaps for a job that the limit would keep out. */
  #waiting = 0;
  /** Only after a stall, to tell the handlers' stalls from the application's. */
  #loopTime: LoopTime | undefined;
  #timedSince = Infinity;
  /** Whether a handler that `loopTime` does not measure has run since the last tick. */
  #hasUntimed = false;
  /** The stalls of such handlers that have followed each other directly. A tick can fall between two that block. */
  #untimedMs = 0;
  /** A tick that is this late shows a stall. It also bounds the time for catching up. */
  readonly #stallMs: number;
  /** A renewal is due after a third of the lease, so handlers can block for another third without harm. */
  readonly #budgetMs: number;
  readonly #host: StallsHost;
  #tickedAt = 0;
  /** Whether a handler has run since the last tick. */
  #isActive = false;
  #catchUpUntil = 0;
  #window = { ms: 0, hasStall: false, blockedMs: 0, handlers: 0 };

  constructor(leaseMs: number, host: StallsHost) {
    this.#stallMs = Math.max(leaseMs / 30, TICK_MS);
    this.#budgetMs = leaseMs / 3;
    this.#host = host;
  }

  /** How many handlers may run at once. */
  get limit(): number {
    return this.#limit + this.#waiting;
  }

  open(now: number): void {
    this.#tickedAt = now;
    watched.add(this);
  }

  close(): void {
    watched.delete(this);
    this.#loopTime?.stop();
  }

  isBehind(now: number): boolean {
    if (now - this.#tickedAt > TICK_MS + this.#stallMs) this.#host.tick();
    return now < this.#catchUpUntil && this.#host.hasDue(now);
  }

  noteStart(scope: AsyncResource, handlers: number): void {
    this.#loopTime?.watch(scope);
    this.#isActive = true;
    this.#hasUntimed ||= !this.#loopTime;
    this.#window.handlers = Math.max(this.#window.handlers, handlers);
  }

  /** Returns the time since the last tick. A window leaves out idle time, which proves nothing. */
  tick(now: number, handlers: number, running: Iterable<Batch<unknown>>): number {
    const ms = now - this.#tickedAt;
    const isStall = ms > TICK_MS + this.#stallMs;
    const window = this.#window;
    this.#tickedAt = now;
    if (isStall) this.#catchUpUntil = now + this.#stallMs;
    if (this.#isActive) window.ms += ms;
    const handlersMs = this.#loopTime?.take() ?? 0;
    this.#untimedMs = isStall && this.#hasUntimed ? this.#untimedMs + ms : 0;
    if (this.#isActive && isStall) {
      window.blockedMs += handlersMs;
      // If the first stall can already end leases, waiting for proof would cost the jobs another attempt.
      if (this.#untimedMs > 2 * this.#budgetMs) window.blockedMs = Math.max(window.blockedMs, this.#untimedMs);
      window.hasStall = true;
      if (!this.#loopTime) [this.#loopTime, this.#timedSince] = [new LoopTime(), now];
    }
    this.#isActive = handlers > 0;
    if (!this.#isActive) this.#loopTime?.stop();
    if (window.ms >= this.#budgetMs) this.#endWindow(handlers);
    this.#waiting = 0;
    this.#hasUntimed = false;
    for (const batch of running) {
      if (++batch.ticks * TICK_MS > this.#budgetMs) this.#waiting++;
      this.#hasUntimed ||= Math.max(batch.startedAt, batch.receivedAt) < this.#timedSince;
    }
    return ms;
  }

  #endWindow(running: number): void {
    const { hasStall, blockedMs, handlers } = this.#window;
    const active = Math.min(handlers - this.#waiting, this.#limit);
    const blocks = blockedMs > (this.#limit < Infinity ? this.#stallMs : this.#budgetMs);
    this.#limit = blocks ? Math.max(1, Math.floor((active * this.#budgetMs) / blockedMs)) : Infinity;
    this.#window = { ms: 0, hasStall: false, blockedMs: 0, handlers: running };
    if (hasStall) return;
    this.#loopTime?.stop();
    this.#loopTime = undefined;
    this.#timedSince = Infinity;
  }
}

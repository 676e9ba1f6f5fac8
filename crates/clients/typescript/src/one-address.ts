/**
 * Moves requests off a node that hangs behind the client's only address.
 *
 * The client cannot know where a connection leads. So while a response is late, it asks on another connection whether
 * a node is silent. A cluster that is only slow says no, and gets no repeated work.
 */

import { setImmediate as nextTurn } from 'node:timers/promises';

import type { Endpoint } from './endpoint.js';
import type { Exchange } from './exchange.js';
import type { InFlight } from './failover.js';
import { LATE_MS, Lateness } from './lateness.js';

/** A probe may reach the silent node too, so the next one does not wait for it. */
const PROBE_INTERVAL_MS = 250;
/** When a long poll or a first request is late. Also the interval of the probes for long polls. */
export const LONG_POLL_LATE_MS = 1_000;
/** Heartbeats come each second, so a long poll is late only this long after one. */
const HEARTBEAT_LATE_MS = 1_500;
/** How long a report, a late request, and a sign that the address leads to a hung node are remembered. */
const MEMORY_MS = 30_000;

export function hasHeartbeat({ exchange, waitMs }: InFlight, now: number): boolean {
  return waitMs > 0 && now - exchange.heardAt < HEARTBEAT_LATE_MS;
}

export class OneAddress {
  readonly #endpoint: Endpoint;
  readonly #requests: ReadonlySet<InFlight>;
  readonly #probes = new Set<Exchange>();
  #probedAt = -Infinity;
  #hasResponse = false;
  #reportedAt = -Infinity;
  #hungAt = -Infinity;
  /** Until then, a late request is repeated without waiting for a probe. */
  #reportEndsAt = -Infinity;
  #tickedAt = -Infinity;
  #slowAt = -Infinity;
  #lastResponseMs = 0;
  #lateness = new Lateness(0);

  constructor(endpoint: Endpoint, requests: ReadonlySet<InFlight>) {
    this.#endpoint = endpoint;
    this.#requests = requests;
  }

  tick(now: number): void {
    // They would keep the process alive.
    if (this.#requests.size === 0) for (const probe of this.#probes) probe.abandon();
    if (this.#endpoint.isCluster === false) return;
    // An event loop that has stalled may have responses to read.
    if (now - this.#tickedAt >= LATE_MS) this.#reportEndsAt = -Infinity;
    this.#tickedAt = now;
    // With a probe before each repeat, steady other traffic can keep giving repeats the same node's turn.
    const requestMs = now < this.#reportEndsAt ? LATE_MS : PROBE_INTERVAL_MS;
    const pollMs = this.#hasResponse ? LONG_POLL_LATE_MS : PROBE_INTERVAL_MS;
    const isDue = ({ waitMs }: InFlight): boolean => now - this.#probedAt >= (waitMs > 0 ? pollMs : requestMs);
    if (this.#late(now).some(isDue)) void this.#probe(now);
    if (now < this.#reportEndsAt) this.#moveLate(now);
  }

  onResponse(request: InFlight): void {
    if (request.waitMs > 0) return;
    const now = performance.now();
    this.#lastResponseMs = now - request.startedAt;
    if (request.startedAt - this.#slowAt >= MEMORY_MS) return;
    this.#lateness.onResponse(request, this.#lastResponseMs);
    if (this.#lastResponseMs >= LATE_MS) this.#slowAt = now;
  }

  /** Earlier probes would use up a balancer's turns, and lead the repeat to the same node. */
  #late(now: number): InFlight[] {
    return [...this.#requests].filter((request) => {
      const { exchange, canMove, startedAt, waitMs } = request;
      if ((!canMove && exchange.isSent) || hasHeartbeat(request, now)) return false;
      if (waitMs > 0 || !this.#endpoint.isCluster) return now - startedAt >= LONG_POLL_LATE_MS;
      return startedAt - this.#slowAt < MEMORY_MS ? this.#lateness.isLate(request, now) : now - startedAt >= LATE_MS;
    });
  }

  async #probe(now: number): Promise<void> {
    if (this.#probes.size > 0 && !this.#hasResponse) this.#endpoint.resolver.demote();
    this.#probedAt = now;
    this.#hasResponse = false;
    // This leaves a connection that works in the pool, where a repeated request finds it.
    const probe = this.#endpoint.startProbe(this.#endpoint.pool);
    this.#probes.add(probe);
    const response = await probe.response.catch(() => undefined);
    this.#probes.delete(probe);
    if (!response) {
      if (performance.now() - now >= LONG_POLL_LATE_MS) this.#hungAt = performance.now();
      return;
    }
    this.#hasResponse = true;
    if (response.status === 200) this.#endpoint.isCluster ??= response.cluster !== undefined;
    const isSilent = response.cluster === 'silent-node' || response.cluster === 'absent-node';
    this.#reportEndsAt = isSilent ? performance.now() + MEMORY_MS : -Infinity;
    if (!isSilent) return;
    // By then undici has freed the probe's connection.
    await nextTurn();
    this.#onReport(response.cluster === 'absent-node');
  }

  #onReport(isAbsent: boolean): void {
    const now = performance.now();
    if (!isAbsent) {
      // Idle connections lead there too.
      if (now - this.#reportedAt > MEMORY_MS) this.#endpoint.renew();
      this.#reportedAt = now;
    }
    const polls = this.#late(now).filter(({ waitMs }) => waitMs > 0);
    if (polls.some(({ startedAt, waitMs }) => now - startedAt >= waitMs + LONG_POLL_LATE_MS)) this.#hungAt = now;
    // A node that is gone for good must not restart long polls for ever.
    if (!isAbsent || now - this.#hungAt < MEMORY_MS) for (const { exchange } of polls) exchange.abandon();
    this.#moveLate(now);
  }

  /** Leaves long polls alone. */
  #moveLate(now: number): void {
    for (const request of this.#late(now).filter(({ waitMs }) => waitMs === 0)) {
      if (now - this.#slowAt > MEMORY_MS) this.#lateness = new Lateness(this.#lastResponseMs);
      this.#slowAt = now;
      this.#lateness.onMove(request);
      request.exchange.abandon();
    }
  }
}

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

/** A probe may reach the silent node too, so the next one does not wait for it. */
const PROBE_INTERVAL_MS = 250;
/** While a node is silent, a request is repeated after this time. */
const LATE_MS = 500;
/** The same for a long poll, and for a first request. Also the interval of the probes for long polls. */
export const LONG_POLL_LATE_MS = 1_000;
/** Each round of repeats makes the next wait longer, so that requests end even if the other nodes are slow. */
const LATE_STEP_MS = 100;
/** As long as the cluster reports one silence. */
const SILENCE_MS = 30_000;

export class OneAddress {
  readonly #endpoint: Endpoint;
  readonly #requests: ReadonlySet<InFlight>;
  readonly #probes = new Set<Exchange>();
  #probedAt = -Infinity;
  #hasResponse = false;
  #reportedAt = -Infinity;
  #lateMs = LATE_MS;

  constructor(endpoint: Endpoint, requests: ReadonlySet<InFlight>) {
    this.#endpoint = endpoint;
    this.#requests = requests;
  }

  tick(now: number): void {
    // They would keep the process alive.
    if (this.#requests.size === 0) for (const probe of this.#probes) probe.abandon();
    if (now - this.#reportedAt > SILENCE_MS) this.#lateMs = LATE_MS;
    if (this.#endpoint.isCluster === false) return;
    const isDue = ({ isLongPoll }: InFlight): boolean =>
      now - this.#probedAt >= (isLongPoll && this.#hasResponse ? LONG_POLL_LATE_MS : PROBE_INTERVAL_MS);
    if (this.#late(now).some(isDue)) void this.#probe(now);
  }

  #late(now: number): InFlight[] {
    const lateMs = this.#endpoint.isCluster ? this.#lateMs : LONG_POLL_LATE_MS;
    return [...this.#requests].filter(
      ({ exchange, canMove, startedAt, isLongPoll }) =>
        (canMove || !exchange.isSent) && now - startedAt >= (isLongPoll ? LONG_POLL_LATE_MS : lateMs),
    );
  }

  async #probe(now: number): Promise<void> {
    this.#probedAt = now;
    this.#hasResponse = false;
    // This leaves a connection that works in the pool, where a repeated request finds it.
    const probe = this.#endpoint.startProbe(this.#endpoint.pool);
    this.#probes.add(probe);
    const response = await probe.response.catch(() => undefined);
    this.#probes.delete(probe);
    if (!response) return;
    this.#hasResponse = true;
    if (response.status === 200) this.#endpoint.isCluster ??= response.cluster !== undefined;
    if (response.cluster !== 'silent-node') return;
    // By then undici has freed the probe's connection.
    await nextTurn();
    this.#moveLate();
  }

  #moveLate(): void {
    const now = performance.now();
    // Idle connections lead there too.
    if (now - this.#reportedAt > SILENCE_MS) this.#endpoint.renew();
    this.#reportedAt = now;
    const late = this.#late(now);
    if (late.some(({ isLongPoll }) => !isLongPoll)) this.#lateMs += LATE_STEP_MS;
    for (const { exchange } of late) exchange.abandon();
  }
}

/** Reads and awaits the states of one client's jobs and workflows. Its limits leave all other requests alone. */

import { sleep } from '../clock.js';
import { LanewayError } from '../errors.js';
import { Semaphore } from '../semaphore.js';
import type { Transport } from '../transport.js';
import type { Routes } from '../wire.js';

/** Each holds a connection. Further waits poll. */
const LONG_POLLS_MAX = 128;
const SHORT_READS_MAX = 32;
const LONG_POLL_SECONDS = 20;
/** The pause between polls that end at once: in the last second of a wait, and at a node that is shutting down. */
const POLL_PAUSE_MS = 50;
/** Together, the waits without a long poll make up to 1,600 requests a second. */
const PAUSE_MS_PER_WAIT = 0.625;

type Route = 'GET /v1/jobs/{id}' | 'GET /v1/workflows/{id}';
type Status<R extends Route> = Routes[R]['response'];

const instances = new WeakMap<Transport, Statuses>();

/** A workflow that is parked counts too. */
export function hasEnded({ state }: Status<Route>): boolean {
  return !['waiting', 'ready', 'running'].includes(state);
}

export class Statuses {
  readonly #transport: Transport;
  readonly #longPolls = new Semaphore(LONG_POLLS_MAX);
  readonly #shortReads = new Semaphore(SHORT_READS_MAX);
  #waits = 0;

  private constructor(transport: Transport) {
    this.#transport = transport;
  }

  static of(transport: Transport): Statuses {
    if (!instances.has(transport)) instances.set(transport, new Statuses(transport));
    return instances.get(transport) as Statuses;
  }

  /** It reads at least once, even if `retryUntil` has passed. */
  read<R extends Route>(route: R, id: string, retryUntil = Infinity): Promise<Status<R>> {
    const giveUpAt = performance.now() + this.#transport.deliveryTimeoutMs;
    const deadline = Math.min(retryUntil, giveUpAt);
    return this.#transport.retry({ deadline, repeatable: true, isRead: true }, () =>
      this.#transport.attemptWith(this.#shortReads, giveUpAt, route, { parameter: id }),
    );
  }

  /** Returns the first status in which the job or workflow no longer waits or runs. */
  async wait<R extends Route>(
    route: R,
    id: string,
    timeoutMs = Infinity,
    startedAt = performance.now(),
  ): Promise<Status<R>> {
    const end = startedAt + timeoutMs;
    this.#waits++;
    try {
      for (let pauseMs = 0; ; pauseMs = Math.max(0, this.#waits - LONG_POLLS_MAX) * PAUSE_MS_PER_WAIT) {
        const status = (await this.#longPolls.acquire(Math.min(pauseMs, end - performance.now())))
          ? await this.#longPoll(route, id, end).finally(() => this.#longPolls.release())
          : await this.read(route, id, end);
        if (hasEnded(status)) return status;
        if (performance.now() >= end)
          throw new LanewayError(`${id} is still ${status.state} after ${timeoutMs} ms`, {
            code: 'wait_timeout',
            retryable: true,
          });
        await sleep(Math.min(POLL_PAUSE_MS, Math.max(0, end - performance.now())));
      }
    } finally {
      this.#waits--;
    }
  }

  #longPoll<R extends Route>(route: R, id: string, end: number): Promise<Status<R>> {
    const transport = this.#transport;
    const deadline = Math.min(end, performance.now() + LONG_POLL_SECONDS * 1000 + transport.deliveryTimeoutMs);
    const seconds = Math.max(0, Math.min(Math.floor((end - performance.now()) / 1000), LONG_POLL_SECONDS));
    return transport.longPoll(deadline, seconds, (node, waitTime) =>
      transport.attempt<Route>(route, { parameter: id, query: { waitTime }, waitMs: waitTime * 1000, node }),
    ) as Promise<Status<R>>;
  }
}

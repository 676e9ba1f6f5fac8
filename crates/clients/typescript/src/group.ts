/** Pausing, limiting and purging one tenant of a standard queue. */

import { randomUUID } from 'node:crypto';

import { checkOptions } from './errors.js';
import { type KeyLimits, encodeLimit, warnOfPacing } from './jobs.js';
import { toSeconds } from './queue.js';
import type { Transport } from './transport.js';

type WarnOnce = (kind: string, text: string) => void;

/** One group, or tenant, of a standard queue. */
export class Group {
  readonly #transport: Transport;
  readonly #queue: string;
  readonly #groupId: string;
  readonly #warnOnce: WarnOnce;

  /** @internal */
  constructor(transport: Transport, queue: string, name: string, warnOnce: WarnOnce) {
    this.#transport = transport;
    this.#queue = queue;
    this.#groupId = name;
    this.#warnOnce = warnOnce;
  }

  /**
   * Stops this group's deliveries for `durationMs`, or until `resume`. Sends go on, and so do the messages that
   * workers already hold.
   */
  async pause(options: { durationMs?: number } = {}): Promise<void> {
    checkOptions('pause', options, ['durationMs']);
    const seconds = toSeconds('durationMs', options.durationMs);
    await this.#transport.call('POST /v1/queues/{id}/groups/pause', this.#request({ seconds }));
  }

  /** Ends a pause. */
  async resume(): Promise<void> {
    await this.#transport.call('POST /v1/queues/{id}/groups/resume', this.#request());
  }

  /** Gives this group a limit in place of the queue's `perKey`. With neither part, that applies again. */
  async limit(limits: KeyLimits = {}): Promise<void> {
    checkOptions('limit', limits, ['rate', 'maxInFlight']);
    await this.#transport.call('POST /v1/queues/{id}/groups/limit', this.#request(encodeLimit(limits)));
    warnOfPacing(limits, this.#warnOnce);
  }

  /**
   * Deletes this group's messages that wait for a worker, and returns how many. Those in flight go on, and those that
   * wait for a time, a retry, a wake or a step stay.
   */
  async purgeWaiting(): Promise<number> {
    const request = { ...this.#request(), headers: { 'idempotency-key': randomUUID() } };
    return (await this.#transport.call('POST /v1/queues/{id}/groups/purge', request)).purged;
  }

  #request(fields: object = {}): { parameter: string; body: string } {
    return { parameter: this.#queue, body: JSON.stringify({ groupId: this.#groupId, ...fields }) };
  }
}

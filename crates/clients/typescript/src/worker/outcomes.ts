/** Turns the end of a handler into its message's outcome, and reports that to the observer and the logger. */

import { inspect } from 'node:util';

import { textOf } from '../errors.js';
import type { Delivery } from '../message.js';
import type { WorkerSettings } from '../worker.js';
import type { Failed } from './batcher.js';
import { detailsOf, originalOf } from './details.js';
import { ERROR_CHARS_MAX, fateOf } from './fate.js';
import type { Batch, Ending } from './source.js';

const RETRY_DELAY_MS_MAX = 60_000;
/** A worker warns of so many unknown jobs, and remembers this much of each name. */
const UNKNOWN_NAMES_MAX = 100;
const NAME_CHARS_MAX = 256;

/**
 * Hears how each call of the handler ended, instead of the worker's warnings about that. A handler that returned has
 * `succeeded` once the broker accepts its ack, and is `unconfirmed` if the worker gives up on getting a response.
 */
export type Observer = (
  delivery: Delivery<unknown>,
  outcome: Ending | 'succeeded' | 'cancelled' | 'unconfirmed',
  ms: number,
) => void;

export class Outcomes<R> {
  /** Whether the queue has no backoff of its own. */
  needsBackoff = false;
  readonly #settings: WorkerSettings;
  readonly #warn: (text: string) => void;
  /** For the observer: the handlers that have returned and wait for their ack, with their times. */
  readonly #unacked = new Map<Delivery<R>, number>();
  readonly #unknownNames = new Set<string>();
  #hasWarnedOfRetries = false;
  #hasWarnedOfPause = false;

  constructor(settings: WorkerSettings, warn: (text: string) => void) {
    this.#settings = settings;
    this.#warn = warn;
  }

  /** No response to these acks will come. */
  giveUp(deliveries: Iterable<Delivery<R>> = this.#unacked.keys()): void {
    if (this.#unacked.size > 0) for (const delivery of deliveries) this.#observeAck(delivery, 'unconfirmed');
  }

  observe(batch: Batch<R>, delivery: Delivery<R>, ending: Ending | undefined, ms: number): void {
    const { observe } = this.#settings;
    if (!observe) return;
    if (ending) return observe(delivery, batch.cancelled && ending.action === 'release' ? 'cancelled' : ending, ms);
    // The job may have been cancelled, or lost its lease, since the last renewal.
    this.#unacked.set(delivery, ms);
    delivery.onAck = (isAccepted) => this.#observeAck(delivery, isAccepted ? 'succeeded' : 'cancelled');
  }

  #observeAck(delivery: Delivery<R>, outcome: 'succeeded' | 'cancelled' | 'unconfirmed'): void {
    const ms = this.#unacked.get(delivery);
    if (ms === undefined) return;
    this.#unacked.delete(delivery);
    this.#settings.observe?.(delivery, outcome, ms);
  }

  /** Returns nothing if the message is completed. */
  endingOf(batch: Batch<R>, delivery: Delivery<R>, ended: Failed): Ending | undefined {
    const mayHaveRun = delivery.hasStarted || !(delivery.confirmStart ?? delivery.isStarting);
    const attempt = {
      number: delivery.attempt,
      job: delivery.job,
      declared: delivery.declared,
      backoffMs: this.#retryDelayMs(delivery),
      interrupted: batch.cancelled,
      isLost: batch.isLost,
      hasTimedOut: delivery.hasTimedOut,
      start: delivery.isStarting && delivery.signal.aborted ? 'refused' : mayHaveRun ? 'started' : 'pending',
      isCommitted: delivery.transaction === 'committed',
    } as const;
    const { ending, failed, warns } = fateOf(attempt, ended);
    if (ending && failed && this.#settings.log.takesErrors)
      delivery.onDeadLetter = (isCertain) =>
        delivery.scope?.runInAsyncScope(() => this.#logLastFailure(delivery, failed.thrown, isCertain));
    if (ending?.action === 'fail' && ending.pause && !delivery.takesCosts) this.#warnOfPause();
    const isUnknown = ending?.action === 'fail' && ending.reason === 'unknownJob';
    if (isUnknown) this.#warnOfUnknown(delivery);
    else if (ending?.action === 'fail' && delivery.job?.keepsRetrying) this.#warnOfRetries(delivery);
    if (warns && !isUnknown && !this.#settings.observe)
      this.#warn(`the handler failed on message ${delivery.id}: ${inspect(failed?.thrown)}`);
    return ending;
  }

  #warnOfUnknown({ attributes }: Delivery<R>): void {
    const name = JSON.stringify((attributes.job ?? '').slice(0, NAME_CHARS_MAX));
    if (this.#unknownNames.has(name) || this.#unknownNames.size >= UNKNOWN_NAMES_MAX) return;
    this.#unknownNames.add(name);
    this.#warn(`unknown job ${name}; if another service declares it, give each service its own queue`);
  }

  #warnOfPause(): void {
    if (!this.#hasWarnedOfPause)
      this.#warn("RetryAfter's pause is ignored: it needs a message queue and feature level 10");
    this.#hasWarnedOfPause = true;
  }

  #warnOfRetries({ queue }: Delivery<R>): void {
    if (this.#hasWarnedOfRetries) return;
    this.#hasWarnedOfRetries = true;
    this.#warn(
      'a failed job keeps retrying, because the queue has no dead-letter queue; ' +
        `add one with \`laneway ctl queue update ${queue} --dlq NAME\``,
    );
  }

  #logLastFailure(delivery: Delivery<R>, thrown: unknown, isCertain: boolean): void {
    // A settlement can be sent twice.
    delivery.onDeadLetter = undefined;
    const { id, job, queue, attempt, attributes } = delivery;
    const what = attributes.job === undefined ? 'a message' : `the job ${JSON.stringify(attributes.job)}`;
    const how = isCertain ? 'failed for the last time' : 'failed, perhaps for the last time';
    const cause = detailsOf(thrown).stack ?? textOf(thrown).slice(0, ERROR_CHARS_MAX);
    this.#settings.log.error(
      `${what} of ${JSON.stringify(queue)} ${how} (id ${job?.id ?? id}, attempt ${attempt}): ${cause}`,
      originalOf(thrown),
    );
  }

  /** Returns nothing if the broker applies the queue's backoff. */
  #retryDelayMs({ attempt, retryDelayMs }: Delivery<R>): number | undefined {
    if (retryDelayMs !== undefined) return retryDelayMs;
    const first = this.#settings.retryDelayMs;
    return this.needsBackoff && first > 0 ? workerBackoffMs(first, attempt) : undefined;
  }
}

export function workerBackoffMs(firstMs: number, attempt: number): number {
  const doubled = firstMs && Math.min(firstMs * 2 ** (attempt - 1), RETRY_DELAY_MS_MAX);
  return Math.max(firstMs, doubled) * (0.5 + Math.random() / 2);
}

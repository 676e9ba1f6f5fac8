/** A job's own attempt limit and backoff. */

import { checkInteger, checkOptions, invalid } from './errors.js';
import type { RetryPolicy } from './wire.js';

const DELAY_MS_MAX = 12 * 3_600_000;
const MAX_DELAY_MS_DEFAULT = 3_600_000;

/** The broker rounds its times up to whole seconds. */
export interface Backoff {
  /** The delay after a first failure, up to 12 hours. */
  delayMs: number;
  /** The default is an hour, or `delayMs` if that is longer. */
  maxDelayMs?: number;
  /** Whether the delay doubles with each further failure. The default is true. */
  exponential?: boolean;
}

export interface RetryOptions {
  /** Replaces the queue's limit for this job: 1 to 1,000. An attempt that kills its worker counts too. */
  maxAttempts?: number;
  /** Replaces the queue's backoff for this job. */
  backoff?: Backoff;
}

/**
 * The fields of a request. It has no property that is undefined, so one can be spread over another.
 * @internal
 */
export interface Retries {
  maxAttempts?: number;
  backoff?: RetryPolicy;
}

/** @internal */
export function encodeRetries({ maxAttempts, backoff }: RetryOptions): Retries {
  const retries: Retries = {};
  if (maxAttempts !== undefined) retries.maxAttempts = checkInteger('maxAttempts', maxAttempts, 1, 1_000);
  if (backoff === undefined) return retries;
  checkOptions('backoff', backoff, ['delayMs', 'maxDelayMs', 'exponential']);
  const delayMs = checkInteger('backoff.delayMs', backoff.delayMs, 0, DELAY_MS_MAX);
  const { maxDelayMs = Math.max(delayMs, MAX_DELAY_MS_DEFAULT), exponential = true } = backoff;
  if (typeof exponential !== 'boolean') throw invalid('backoff.exponential must be true or false');
  retries.backoff = {
    delay: Math.ceil(delayMs / 1000),
    backoff: exponential ? 'exponential' : 'fixed',
    maxDelay: Math.ceil(checkInteger('backoff.maxDelayMs', maxDelayMs, delayMs, DELAY_MS_MAX) / 1000),
  };
  return retries;
}

/** @internal */
export function delayMsAfter(attempt: number, { delay, backoff, maxDelay }: RetryPolicy): number {
  const factor = backoff === 'exponential' ? 2 ** Math.min(attempt - 1, 32) : 1;
  return Math.min((delay ?? 0) * factor, maxDelay ?? Infinity) * 1000;
}

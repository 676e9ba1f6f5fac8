/** The errors that the library throws, and those that a handler throws to choose what happens to its message. */

import { inspect } from 'node:util';

import type { NewWait } from './wire.js';

interface Details {
  code: string;
  status?: number | undefined;
  retryable?: boolean;
  cause?: unknown;
}

/** The base of every error that the library throws. */
export class LanewayError extends Error {
  /** The broker's code, such as `queue_not_found`, or the library's own, such as `timeout`. */
  readonly code: string;
  /** The HTTP status, if the broker rejected the whole request. */
  readonly status: number | undefined;
  /** Whether repeating the call is safe and may succeed. */
  readonly retryable: boolean;
  /** Set if `sendAndWait` failed after it had stored the job. Wait for that job instead of sending it. */
  declare readonly jobId?: string;

  constructor(message: string, { code, status, retryable = false, cause }: Details) {
    super(message, cause === undefined ? undefined : { cause });
    this.name = new.target.name;
    this.code = code;
    this.status = status;
    this.retryable = retryable;
  }
}

/** An argument or a message is invalid or too large. */
export class InvalidRequestError extends LanewayError {}

/** The token is missing, wrong or revoked, or lacks a permission. */
export class AuthError extends LanewayError {}

/** The queue, message, dead letter, schedule, topic, subscription, job or workflow does not exist. */
export class NotFoundError extends LanewayError {}

/** The transaction was rolled back. The code is `ack_rejected`, `duplicate` or `bad_request`. */
export class TransactionError extends LanewayError {}

/** The condition of a KV write failed. `value` and `version` are the key's current ones. */
export class ConditionError extends TransactionError {
  declare readonly namespace: string;
  declare readonly key: string;
  declare readonly reason: string;
  declare readonly value: unknown;
  declare readonly version: number;
}

/** The permit has expired or was taken away. A transaction that it guarded was rolled back. */
export class LockLostError extends LanewayError {}

/** The job has ended without success. The code is `job_failed`, `job_cancelled` or `job_skipped`. */
export class JobError extends LanewayError {
  declare readonly jobId: string;
  declare readonly state: 'failed' | 'cancelled' | 'skipped';
  /** Why it failed: `deadLettered`, `expired`, `purged` or `queueDeleted`. */
  declare readonly reason: string | undefined;
  /** The error of its last failed attempt. */
  declare readonly error: string | undefined;
}

/** No value came for a job's `waitFor` within its timeout. The code is `wait_timed_out`. */
export class WaitTimeout extends LanewayError {
  /** The name of the wait. */
  readonly key: string;

  constructor(key: string) {
    super(`the wait for ${JSON.stringify(key)} has timed out`, { code: 'wait_timed_out' });
    this.key = key;
  }
}

/** The signature of a webhook request is malformed, wrong or too old. */
export class SignatureError extends LanewayError {}

/** No node could carry out the call within the delivery timeout. Nothing was changed. */
export class UnavailableError extends LanewayError {
  /**
   * Whether the attempt may have taken effect. A call that ends that way throws `OutcomeUnknownError` instead.
   * @internal
   */
  readonly maybeApplied: boolean;

  constructor(message: string, details: Details & { maybeApplied?: boolean }) {
    super(message, { ...details, retryable: true });
    this.maybeApplied = details.maybeApplied ?? false;
  }
}

/** The call may or may not have taken effect. A send is `retryable` only if it had a `dedupId`. */
export class OutcomeUnknownError extends LanewayError {
  /** The failure of the last attempt. */
  declare readonly cause: LanewayError;

  constructor(cause: LanewayError, retryable: boolean) {
    super(`the request may or may not have been applied: ${cause.message}`, {
      code: 'outcome_unknown',
      status: cause.status,
      retryable,
      cause,
    });
  }
}

export interface RetryAfterOptions {
  /** The failure's record keeps its class and stack. */
  cause?: unknown;
  /** Also pauses the message's tenant for the delay, or its queue if it has none. Only a message queue can do that. */
  pause?: boolean;
}

/**
 * Thrown by a handler: deliver the message again after `delayMs`. It counts as an attempt.
 *
 * In a lane queue, the worker itself holds the lane during a `RetryAfter` or its own backoff, even after the
 * last attempt, so stopping the worker ends that delay.
 */
export class RetryAfter extends Error {
  override readonly name = 'RetryAfter';
  readonly delayMs: number;
  readonly pause?: boolean;

  constructor(delayMs: number, options: RetryAfterOptions);
  constructor(delayMs: number, reason?: string, options?: RetryAfterOptions);
  constructor(delayMs: number, second?: string | RetryAfterOptions, third?: RetryAfterOptions) {
    const hasOptions = typeOf(second) === 'Object';
    const options = hasOptions ? (second as RetryAfterOptions) : third;
    super(hasOptions || second === undefined ? `retry after ${delayMs} ms` : (second as string), options);
    this.delayMs = checkInteger('delayMs', Math.ceil(delayMs), 0, 12 * 3_600_000);
    this.pause = Boolean(options?.pause);
  }
}

/** Thrown by a handler: the worker keeps the message for `delayMs`, up to an hour, and returns it without using an attempt. */
export class Postpone extends Error {
  override readonly name = 'Postpone';
  readonly delayMs: number;

  constructor(delayMs: number) {
    super(`postponed for ${delayMs} ms`);
    this.delayMs = checkInteger('delayMs', Math.ceil(delayMs), 0, 3_600_000);
  }
}

/**
 * Thrown by a job: the broker keeps it for `delayMs`, up to 366 days and rounded up to seconds, or until its handle's `wake`.
 * Its handler then runs again from the start, without using an attempt. In a FIFO queue the job fails.
 */
export class Sleep extends Error {
  override readonly name = 'Sleep';
  readonly delayMs: number;

  constructor(delayMs: number) {
    super(`sleeps for ${delayMs} ms`);
    this.delayMs = checkInteger('delayMs', Math.ceil(delayMs), 0, 366 * 86_400_000);
  }
}

/** What a job's wait throws while it has no outcome. The run then ends as a sleep, even if its handler catches this. */
export class Suspended extends Sleep {
  /** What the job waits for. A `timeout` is in seconds. */
  readonly waits: readonly NewWait[];

  /** @internal */
  constructor(waits: readonly NewWait[], delayMs: number) {
    super(delayMs);
    this.waits = waits;
    const what = waits[0] ? JSON.stringify(waits[0].key) : 'room for its children';
    Object.assign(this, { name: 'Suspended', message: `the job waits for ${what}` });
  }
}

/** Thrown by a handler: dead-letter the message now, with this reason. */
export class DeadLetter extends Error {
  override readonly name = 'DeadLetter';
}

/**
 * The broker lacks memory or disk, or a quota is used up.
 * @internal
 */
export function lacksRoom(error: unknown): boolean {
  return error instanceof LanewayError && ['storage_full', 'limit_reached'].includes(error.code);
}

/** The status that a code has as the error of a whole request. The result of one message has no status. */
const ITEM_STATUS = new Map([
  ['no_leader', 503],
  ['retry', 503],
  ['standby', 503],
  ['superseded', 503],
  ['outcome_unknown', 503],
  ['internal', 500],
  ['overloaded', 429],
  ['rate_limited', 429],
  ['bad_request', 400],
  ['invalid_request', 400],
  ['message_too_large', 413],
  ['payload_too_large', 413],
  ['name_too_long', 413],
  ['queue_not_found', 404],
  ['queue_deleted', 404],
]);

/** With these codes the broker says that it did nothing, whatever the status. */
const REFUSED = new Set(['no_leader', 'retry', 'overloaded', 'rate_limited', 'standby', 'superseded']);

/** The error for a response of the broker. */
export function errorOf(code: string, message: string, status?: number): LanewayError {
  const details = { code, status };
  const kind = status ?? ITEM_STATUS.get(code) ?? 0;
  // These last until someone frees space or raises a quota, so a send does not wait for them.
  if (code === 'limit_reached' || code === 'storage_full')
    return new LanewayError(message, { ...details, retryable: true });
  if (kind >= 500) return new UnavailableError(message, { ...details, maybeApplied: !REFUSED.has(code) });
  if (kind === 408 || kind === 429) return new UnavailableError(message, details);
  if (kind === 400 || kind === 413) return new InvalidRequestError(message, details);
  if (kind === 401 || kind === 403) return new AuthError(message, details);
  return kind === 404 ? new NotFoundError(message, details) : new LanewayError(message, details);
}

export function invalid(message: string): InvalidRequestError {
  return new InvalidRequestError(message, { code: 'invalid_argument' });
}

export function checkInteger(name: string, value: number, min: number, max: number): number {
  if (!Number.isInteger(value) || value < min || value > max) {
    throw invalid(`${name} must be an integer from ${min} to ${max}, not ${inspect(value)}`);
  }
  return value;
}

/** For a name that goes into a URL, where half of a surrogate pair has no form. */
export function checkName(what: string, name: string): string {
  if (typeof name !== 'string' || !/^\P{Surrogate}+$/u.test(name))
    throw invalid(`${what} must be text that is not empty`);
  return name;
}

/** A misspelled or misplaced option would otherwise be ignored. The errors quote no value, which may be a secret. */
export function checkOptions<T extends object>(call: string, options: T, known: readonly (keyof T & string)[]): void {
  const fail = (what: string): never => {
    throw invalid(`${call} ${what}; its options are ${known.join(', ')}`);
  };
  if (typeOf(options) !== 'Object') fail(`needs an object of options, not ${typeOf(options)}`);
  for (const name of Object.keys(options)) {
    if (!known.includes(name as keyof T & string)) fail(`has no option ${inspect(name)}`);
  }
}

/** Such as `Object`, `String` or `Promise`. Unlike `instanceof`, it also works across contexts, as under Jest. */
export function typeOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice('[object '.length, -1);
}

/** JavaScript can throw any value. */
export function textOf(thrown: unknown): string {
  if (thrown instanceof Error) return String(thrown.message || thrown.name);
  return typeof thrown === 'string' ? thrown : inspect(thrown);
}

/** An error's text can come from a payload. It must not control a terminal, or pass for a log line of its own. */
export function printable(text: string): string {
  return text.replace(/[\p{Cc}\p{Bidi_Control}]/gu, (char) => (char === '\n' ? '\n  ' : '\uFFFD'));
}

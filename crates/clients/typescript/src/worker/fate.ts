/** Decides what becomes of an attempt, without I/O or a clock. `crates/clients/fate-cases.json` has the cases. */

import { DeadLetter, Postpone, RetryAfter, Sleep, Suspended, textOf } from '../errors.js';
import type { NackReason, ReceivedJob } from '../wire.js';
import type { Failed } from './batcher.js';
import { detailsOf, insteadOf, isUnknownJob } from './details.js';
import type { Ending } from './source.js';

export const ERROR_CHARS_MAX = 1_024;
const NO_SLEEP = 'cannot sleep: only a job of a standard queue can';
/** Keeps a job whose start is always refused, as by a proxy, from coming again in a tight loop. */
const UNCONFIRMED_DELAY_MS = 1_000;
export const RELEASE: Ending = { action: 'release' };

/** What a job worker knows of a job that it declares. */
export interface Declaration {
  readonly maxAttempts: number | undefined;
  readonly canDeadLetter: boolean;
}

export interface Attempt {
  /** From 1. */
  readonly number: number;
  /** Only if the broker keeps a record of the message. Its `maxAttempts` is the sender's. */
  readonly job: Pick<ReceivedJob, 'maxAttempts' | 'unstarted' | 'hasBackoff' | 'keepsRetrying'> | undefined;
  readonly declared: Declaration | undefined;
  /** The delay that the worker would choose after a failure. */
  readonly backoffMs: number | undefined;
  /** Why the worker has told the handler to stop. */
  readonly interrupted: 'shutdown' | 'lease_lost' | undefined;
  /** Whether the broker has said that the lease has ended. */
  readonly isLost: boolean;
  readonly hasTimedOut: boolean;
  /** `refused` if it was cancelled while its handler waited to start, and `pending` if it has not come that far. */
  readonly start: 'started' | 'pending' | 'refused';
  /** Whether a transaction of the handler has acknowledged the message. */
  readonly isCommitted: boolean;
}

export interface Fate {
  /** Nothing for an ack. */
  readonly ending: Ending | undefined;
  /** The error to report, if the attempt has failed. */
  readonly failed?: Failed;
  /** Whether the handler did not ask for that failure, so that the worker warns of it. */
  readonly warns?: boolean;
}

/** `ended` is nothing if the handler has returned. */
export function fateOf(attempt: Attempt, ended: Failed): Fate {
  const { job, declared, interrupted, isLost } = attempt;
  // A job that returns because its signal has aborted has not done its work.
  if (!ended && (!declared || !interrupted || attempt.isCommitted)) return { ending: undefined };
  if (attempt.isCommitted) return { ending: undefined, failed: ended, warns: true };
  let thrown = ended && declared ? applyDeclaration(attempt, declared, ended.thrown) : ended?.thrown;
  if (thrown instanceof Sleep && job && !isLost) {
    const waits = thrown instanceof Suspended ? thrown.waits : undefined;
    return { ending: { action: 'sleep', delayMs: thrown.delayMs, waits } };
  }
  // An attempt that has timed out has failed, even if a stop ends the wait for its handler.
  if (interrupted && !(interrupted === 'shutdown' && attempt.hasTimedOut)) {
    const startsOnce = declared && (job?.maxAttempts ?? declared.maxAttempts) === 1;
    const wouldStartTwice = startsOnce && attempt.start === 'started' && !isLost;
    if (thrown instanceof Postpone || thrown instanceof Sleep) return { ending: RELEASE };
    if (!wouldStartTwice) return { ending: { action: 'release', interrupted: attempt.start === 'started' } };
    thrown = new DeadLetter(interrupted === 'shutdown' ? 'interrupted by shutdown' : 'the worker lost its lease');
  }
  if (thrown instanceof Postpone) return { ending: { action: 'release', delayMs: thrown.delayMs } };
  const error = thrown instanceof Sleep ? NO_SLEEP : textOf(thrown).slice(0, ERROR_CHARS_MAX);
  const failed = { thrown };
  const reason = reasonOf(thrown, error);
  if (thrown instanceof RetryAfter) {
    const { delayMs, pause } = thrown;
    return { ending: { action: 'fail', error, details: detailsOf(thrown.cause), delayMs, reason, pause }, failed };
  }
  const details = detailsOf(thrown);
  if (thrown instanceof DeadLetter && !job?.keepsRetrying)
    return { ending: { action: 'deadLetter', error, details }, failed };
  const delayMs = job?.hasBackoff ? undefined : attempt.backoffMs;
  return { ending: { action: 'fail', error, details, delayMs, reason }, failed, warns: true };
}

/** Without a reason, the broker goes by the error's text. */
function reasonOf(thrown: unknown, error: string): NackReason | undefined {
  if (isUnknownJob(thrown)) return 'unknownJob';
  return error.startsWith('unknown job "') ? 'error' : undefined;
}

/** Returns the error that settles a failed attempt of a declared job. */
function applyDeclaration({ number, job, start }: Attempt, declared: Declaration, error: unknown): unknown {
  if (error instanceof Postpone || error instanceof Sleep || isUnknownJob(error)) return error;
  // The handler has not run, so the job keeps its attempt.
  if (start === 'refused') return new Postpone(UNCONFIRMED_DELAY_MS);
  // The broker would deliver a dead letter again at once.
  if (!declared.canDeadLetter) return error instanceof DeadLetter ? insteadOf(error, new Error(textOf(error))) : error;
  // A dead letter cannot carry the pause, and the broker knows this limit.
  if (error instanceof RetryAfter && error.pause && job?.maxAttempts) return error;
  // A send's own limit is left to the broker.
  const isDeclared = (job?.maxAttempts ?? declared.maxAttempts) === declared.maxAttempts;
  const isSpent = isDeclared && number >= (attemptLimitOf(declared.maxAttempts, job) ?? Infinity);
  return isSpent ? insteadOf(error, new DeadLetter(textOf(error))) : error;
}

/**
 * The limit that was sent with the job wins. A sender may set none.
 * The declared limit grows by the attempts of workers that did not know the job.
 */
export function attemptLimitOf(declaredLimit: number | undefined, job: Attempt['job']): number | undefined {
  return job?.maxAttempts ?? (declaredLimit && declaredLimit + (job?.unstarted ?? 0));
}

/** The broker says so for each job, because one with its own limit needs no dead-letter queue. */
export function canDeadLetter(job: Attempt['job'], hasDeadLetterQueue: boolean): boolean {
  return job ? !job.keepsRetrying : hasDeadLetterQueue;
}

/**
 * Whether a failure makes a dead letter, or nothing if the worker cannot tell. It is apart from `fateOf`, because
 * reading `queueLimit` must not delay the outcome. That is infinite without a dead-letter queue.
 */
export function isLastFailure(
  { number, job }: Pick<Attempt, 'number' | 'job'>,
  ending: Ending,
  queueLimit: number | undefined,
): boolean | undefined {
  if (job?.keepsRetrying) return false;
  if (ending.action === 'deadLetter' && canDeadLetter(job, queueLimit !== Infinity)) return true;
  const limit = job?.maxAttempts ?? queueLimit;
  return limit === undefined ? undefined : number >= limit;
}

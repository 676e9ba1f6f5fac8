/** The messages between the worker command and its child processes. */

import { DeadLetter, Postpone, RetryAfter, Sleep, Suspended, textOf } from '../errors.js';
import type { Delivery } from '../message.js';
import type { NewWait } from '../wire.js';
import { type ErrorDetails, asUnknownJob, detailsOf, isUnknownJob, withDetails } from '../worker/details.js';
import type { Rejection } from './rejections.js';

export type Assignment = Pick<
  Delivery<string>,
  'id' | 'queue' | 'lane' | 'body' | 'data' | 'attempt' | 'attributes' | 'job' | 'receipt' | 'keepsLog' | 'takesCosts'
>;

/**
 * `confirmed` is the response to a child's `confirm`: it may call the job's handler. `released` is the response to
 * `release`, which asks for the queue's prefetched jobs to go back. `cancel` aborts the job's signal.
 */
export type Instruction = Assignment | 'confirmed' | 'cancel' | 'released';

/** A child writes its reports to this pipe as lines of JSON. Unlike `process.send`, that leaves none in a process that dies. */
export const REPORTS_FD = 4;

export interface Thrown {
  readonly kind: 'DeadLetter' | 'RetryAfter' | 'Postpone' | 'Sleep' | 'UnknownJob' | 'Error';
  readonly text: string;
  readonly delayMs: number;
  readonly pause?: boolean;
  readonly waits?: readonly NewWait[];
  readonly details: ErrorDetails;
}

export type Report =
  | { readonly laneway: 'ready' | 'started' | 'confirm' }
  | { readonly laneway: 'progress'; readonly progress: string }
  | { readonly laneway: 'charge'; readonly total: number }
  | { readonly laneway: 'log'; readonly text: string }
  | { readonly laneway: 'release'; readonly queue: string }
  | { readonly laneway: 'memory'; readonly bytes: number }
  | { readonly laneway: 'returned'; readonly result: string | undefined }
  | { readonly laneway: 'uncaught'; readonly text: string; readonly details: ErrorDetails }
  | { readonly laneway: 'rejection'; readonly rejection: Rejection }
  // `runsOn` says that an unhandled rejection has failed the attempt before its handler ended.
  | { readonly laneway: 'threw'; readonly thrown: Thrown; readonly runsOn: boolean };

export function encodeThrown(error: unknown): Thrown {
  const fields = { text: textOf(error), delayMs: 0, details: detailsOf(error) };
  if (error instanceof RetryAfter)
    return {
      ...fields,
      kind: 'RetryAfter',
      delayMs: error.delayMs,
      pause: error.pause,
      details: detailsOf(error.cause),
    };
  if (error instanceof Suspended) return { ...fields, kind: 'Sleep', delayMs: error.delayMs, waits: error.waits };
  if (error instanceof Sleep) return { ...fields, kind: 'Sleep', delayMs: error.delayMs };
  if (error instanceof Postpone) return { ...fields, kind: 'Postpone', delayMs: error.delayMs };
  if (isUnknownJob(error)) return { ...fields, kind: 'UnknownJob' };
  return { ...fields, kind: error instanceof DeadLetter ? 'DeadLetter' : 'Error' };
}

export function decodeThrown({ kind, text, delayMs, pause, waits, details }: Thrown): Error {
  if (kind === 'Sleep') return waits ? new Suspended(waits, delayMs) : new Sleep(delayMs);
  if (kind === 'Postpone') return new Postpone(delayMs);
  if (kind === 'RetryAfter')
    return new RetryAfter(delayMs, text, {
      pause,
      ...(details.stack && { cause: withDetails(new Error(text), details) }),
    });
  if (kind === 'UnknownJob') return asUnknownJob(withDetails(new Error(text), details));
  return withDetails(kind === 'DeadLetter' ? new DeadLetter(text) : new Error(text), details);
}

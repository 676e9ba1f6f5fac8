/** What a worker tells the broker of a handler's error, beside its text. */

import { types } from 'node:util';

import { LanewayError, RetryAfter } from '../errors.js';

/** The broker keeps no more. */
const CLASS_CHARS_MAX = 256;
const STACK_CHARS_MAX = 4000;
/** A chain of causes may have a cycle. */
const CAUSES_MAX = 4;

export interface ErrorDetails {
  errorClass?: string | null;
  stack?: string | null;
}

const borrowed = new WeakMap<Error, ErrorDetails>();
const originals = new WeakMap<Error, unknown>();
const unknownJobs = new WeakSet<Error>();

/** Marks the worker's own error for a job that it does not declare. A handler's error can have the same text. */
export function asUnknownJob(error: Error): Error {
  unknownJobs.add(error);
  return error;
}

export function isUnknownJob(thrown: unknown): boolean {
  return unknownJobs.has(thrown as Error);
}

/** Makes `error` stand for one that a child process has thrown. */
export function withDetails(error: Error, details: ErrorDetails): Error {
  borrowed.set(error, details);
  return error;
}

/** Makes `error` stand for what a handler has thrown. */
export function insteadOf(thrown: unknown, error: Error): Error {
  originals.set(error, originalOf(thrown));
  return withDetails(error, detailsOf(thrown instanceof RetryAfter && isError(thrown.cause) ? thrown.cause : thrown));
}

/** What the handler has thrown. Of a child process's error, it is a copy with the name, message and stack. */
export function originalOf(thrown: unknown): unknown {
  if (!isError(thrown)) return thrown;
  if (originals.has(thrown)) return originals.get(thrown);
  const { errorClass: name, stack } = borrowed.get(thrown) ?? {};
  return stack ? Object.assign(new Error(thrown.message), { name, stack }) : thrown;
}

/** An error's other properties are left out, because those of HTTP clients hold credentials. */
export function detailsOf(thrown: unknown): ErrorDetails {
  try {
    if (!isError(thrown)) return {};
    const known = borrowed.get(thrown);
    if (known) return known;
    const stacks: string[] = [];
    for (let error: unknown = thrown; isError(error) && stacks.length <= CAUSES_MAX; error = error.cause) {
      stacks.push(error.stack ?? error.message);
    }
    const errorClass = (thrown.constructor.name || thrown.name).slice(0, CLASS_CHARS_MAX);
    return { errorClass, stack: shorten(stacks.join('\ncaused by: ')) };
  } catch {
    // The error's own getters run here, and the failure must be reported all the same.
    return {};
  }
}

/**
 * Repeats a refused request without its details, which a proxy may reject for their size or content.
 * If the caller `canSplit` the request, a 413 is left to it.
 */
export async function sendWithDetails<T extends ErrorDetails, R>(
  items: T[],
  canSplit: boolean,
  send: (items: T[]) => Promise<R>,
): Promise<R> {
  try {
    return await send(items);
  } catch (error) {
    const isRefused = error instanceof LanewayError && (error.status === 400 || (error.status === 413 && !canSplit));
    if (!isRefused || items.every(({ errorClass }) => errorClass === undefined)) throw error;
    return send(items.map((item) => ({ ...item, errorClass: undefined, stack: undefined })));
  }
}

function isError(value: unknown): value is Error {
  return value instanceof Error || types.isNativeError(value);
}

function shorten(stack: string): string {
  const half = STACK_CHARS_MAX / 2;
  return stack.length > STACK_CHARS_MAX ? `${stack.slice(0, half)}\n...\n${stack.slice(-half)}` : stack;
}

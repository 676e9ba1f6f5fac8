/** The members of a job whose effects outlast its run. */

import type { Codec } from '../codec.js';
import type { JobResult } from './as-json.js';
import type { JobCall } from './call.js';
import { type MemoOptions, Memos } from './memos.js';
import { Run } from './run.js';
import type { Store } from './store.js';
import { type ChildOptions, type ChildResult, type WaitForOptions, children, sleep, waitFor } from './waits.js';

/** They are bound, so that a handler can pass them on. Memos, waits, sleeps and children share their keys. */
export interface DurableMembers {
  /**
   * The value that this job has stored under `key`. Without one, it calls `call` and stores its result.
   *
   * A crash between the call and its commit repeats the call, and an error stores nothing. The value must be plain
   * JSON, in which `undefined` becomes null. Any other, such as a `Date`, fails the job. A run can use each key once.
   */
  memo<R, Args extends unknown[]>(
    key: string | MemoOptions,
    call: (...args: Args) => R,
    ...args: Args
  ): Promise<JobResult<R>>;
  /**
   * Adds up to 256 KiB of JSON to the job's output. It resolves at once, unless 1 MiB is still to be stored. All output
   * is stored before the job's outcome, and a failure to do so fails the attempt, also if nothing awaits this.
   */
  emit(value: unknown): Promise<void>;
  /**
   * The first value that a `wake` with this name has given to the job. `T` is not checked. Until there is one, it throws
   * `Suspended`, and the handler runs again from its start once the value has come.
   */
  waitFor<T = unknown, D = T>(name: string, options?: WaitForOptions<D>): Promise<T | D>;
  /** A wait that only times out, after up to 366 days and rounded up to seconds. */
  sleep(key: string, ms: number): Promise<void>;
  /** Sends the job once, and waits for its result. It throws `JobError` unless that job succeeds. */
  child<C extends JobCall, B extends boolean = false>(
    key: string,
    call: C,
    options?: ChildOptions<B>,
  ): Promise<ChildResult<C, B>>;
  /** Like `child`, for jobs that run in parallel. It waits for all of them, and keeps their order. */
  children<C extends readonly JobCall[] | [], B extends boolean = false>(
    key: string,
    calls: C,
    options?: ChildOptions<B>,
  ): Promise<{ -readonly [K in keyof C]: ChildResult<C[K], B> }>;
}

/** @internal */
export const DURABLE_MEMBERS = ['memo', 'emit', 'waitFor', 'sleep', 'child', 'children'] as const;

/** @internal */
export interface Durable {
  readonly run: Run;
  readonly members: DurableMembers;
}

/**
 * By job, once it has used one of these members.
 * @internal
 */
export const durables = new WeakMap<object, Durable>();

/** @internal */
export function createDurable(store: Store, codec: Codec): Durable {
  const run = new Run(store);
  const memos = new Memos(run, codec);
  const members: DurableMembers = {
    memo: (key, call, ...args) => memos.memo(key, () => call(...args)) as Promise<never>,
    emit: (value) => handled(memos.emit(value)),
    waitFor: (name, options) => handled(waitFor(run, name, options)),
    sleep: (key, ms) => handled(sleep(run, key, ms)),
    child: (key, call, options) => handled(children(run, key, [call], options).then(([result]) => result)),
    children: (key, calls, options) => handled(children(run, key, calls, options)),
  };
  return { run, members };
}

/** A callback cannot await its `emit`, and a handler may start several waits before it awaits the first. */
function handled(promise: Promise<unknown>): Promise<never> {
  promise.catch(() => undefined);
  return promise as Promise<never>;
}

/** Keeps a job's unhandled rejection from ending the process, and with it the other jobs. */

import { AsyncLocalStorage } from 'node:async_hooks';
import { promiseHooks } from 'node:v8';

import { Suspended, textOf } from '../errors.js';
import type { Executor } from '../job/worker.js';

type Owner = (error: Error) => void;

const owners = new AsyncLocalStorage<Owner>();
const NODE_FLAGS = [...process.execArgv, process.env.NODE_OPTIONS].join(' ').replaceAll('_', '-');
/** Node's flag chooses another policy, and Bun cannot tell which job made a promise. */
const IS_OFF = /--unhandled-rejections\b/.test(NODE_FLAGS) || 'bun' in process.versions;
/**
 * With context frames, a rejection has the context of the code that rejected the promise, such as a
 * shared client's socket, which another job may have opened. So each promise is marked with its own job.
 */
const HAS_FRAMES =
  parseInt(process.versions.node) < 24
    ? NODE_FLAGS.includes('--experimental-async-context-frame')
    : !NODE_FLAGS.includes('--no-async-context-frame');
const OWNER = Symbol('owner');

/** It can be failed until it has ended. */
type Attempt = { fail: Owner | undefined };
type Marked = Promise<unknown> & { [OWNER]?: Owner };
/** The fields of a rejection's line in the log. */
export type Rejection = Record<'queue' | 'job' | 'id' | 'error', string | undefined>;

let isMarking = false;

/** A hook of `async_hooks` would also track the start and end of every await, which costs much more. */
function markPromises(): void {
  isMarking = true;
  promiseHooks.onInit((promise: Marked) => {
    const owner = owners.getStore();
    if (owner) promise[OWNER] = owner;
  });
}

/** Whether the application has chosen what an unhandled rejection does. */
function hasOwnPolicy(): boolean {
  const listeners = process.listenerCount('unhandledRejection') + process.listenerCount('uncaughtException');
  return IS_OFF || listeners > process.listenerCount('unhandledRejection', onRejection);
}

export function watchRejections(): void {
  if (IS_OFF || process.listeners('unhandledRejection').includes(onRejection)) return;
  process.prependListener('unhandledRejection', onRejection);
}

function onRejection(error: unknown, promise: Marked): void {
  // The run has ended as a sleep, whoever awaits this.
  if (error instanceof Suspended) return;
  const owner = HAS_FRAMES ? promise[OWNER] : owners.getStore();
  if (owner && !hasOwnPolicy()) return owner(error as Error);
  // For this turn the listener is gone, so that Node.js and the application act as they would without it.
  process.off('unhandledRejection', onRejection);
  setImmediate(watchRejections);
  if (process.listenerCount('unhandledRejection') === 0) void Promise.reject(error as Error);
}

let due: (() => void)[] | undefined;

/** The callbacks that run at the end of this turn of the event loop. */
function turnEnd(): (() => void)[] {
  if (due) return due;
  const callbacks: (() => void)[] = [];
  setImmediate(() => {
    due = undefined;
    for (const callback of callbacks) callback();
  });
  return (due = callbacks);
}

/** A timer or socket keeps the owner after the attempt, so this must not see the attempt's promise and its error. */
function ownerOf(
  { queue, attributes, job, id }: Parameters<Executor>[1],
  attempt: Attempt,
  log: (rejection: Rejection) => void,
): Owner {
  const fields = { queue, job: attributes.job, id: job?.id ?? id };
  return (error) => {
    log({ ...fields, error: textOf(error) });
    attempt.fail?.(error);
  };
}

export function owningRejections(execute: Executor, log: (rejection: Rejection) => void): Executor {
  return (job, delivery, timeoutMs) => {
    if (hasOwnPolicy()) return execute(job, delivery, timeoutMs);
    if (HAS_FRAMES && !isMarking) markPromises();
    return new Promise((resolve, reject) => {
      delivery.abandon = reject;
      let first: { error: Error } | undefined;
      const attempt: Attempt = {
        fail(error) {
          first ??= { error };
          // An exclusive attempt fails once its handler has ended, so that the retry cannot run beside it.
          if (!delivery.isExclusive) reject(error);
          delivery.cancel(error);
        },
      };
      // Node.js reports a rejection only after the microtasks in which the handler may have returned.
      const end = <T>(settle: (value: T) => void, value: T): number =>
        turnEnd().push(() => {
          attempt.fail = undefined;
          if (first) reject(first.error);
          else settle(value);
        });
      // Scheduled now, a quick job ends before the worker plans its next requests.
      turnEnd();
      owners.run(ownerOf(delivery, attempt, log), execute, job, delivery, timeoutMs).then(
        (result) => end(resolve, result),
        (error) => end(reject, error),
      );
    });
  };
}

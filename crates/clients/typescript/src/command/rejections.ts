/** Keeps a job's unhandled rejection from ending the process, and with it the other jobs. */

import { AsyncLocalStorage, createHook, executionAsyncResource } from 'node:async_hooks';

import { textOf } from '../errors.js';
import type { Executor } from '../job/worker.js';
import { log } from './log.js';

const owners = new AsyncLocalStorage<(error: Error) => void>();
const NODE_FLAGS = [...process.execArgv, process.env.NODE_OPTIONS].join(' ').replaceAll('_', '-');
const HAS_MODE = /--unhandled-rejections\b/.test(NODE_FLAGS);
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
type Attempt = { fail: ((error: Error) => void) | undefined };
type Marked = { [OWNER]?: ((error: Error) => void) | undefined };

const marking = createHook({
  init(_id, type, _trigger, resource: Marked) {
    const owner = type === 'PROMISE' && owners.getStore();
    if (owner) resource[OWNER] = owner;
  },
});

/** Whether the application has chosen what an unhandled rejection does. */
function hasOwnPolicy(): boolean {
  return HAS_MODE || process.listenerCount('unhandledRejection') + process.listenerCount('uncaughtException') > 0;
}

export function watchRejections(): void {
  process.on('uncaughtExceptionMonitor', (error, origin) => {
    const owner = HAS_FRAMES ? (executionAsyncResource() as Marked)[OWNER] : owners.getStore();
    if (owner && origin === 'unhandledRejection' && !hasOwnPolicy())
      process.once('uncaughtException', () => owner(error));
  });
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
function ownerOf({ queue, attributes, job, id }: Parameters<Executor>[1], attempt: Attempt): (error: Error) => void {
  const fields = { queue, job: attributes.job, id: job?.id ?? id };
  return (error) => {
    log('WARNING', 'unhandled-rejection', { ...fields, error: textOf(error) });
    attempt.fail?.(error);
  };
}

export function owningRejections(execute: Executor): Executor {
  return (job, delivery, timeoutMs) => {
    if (hasOwnPolicy()) return execute(job, delivery, timeoutMs);
    if (HAS_FRAMES) marking.enable();
    return new Promise((resolve, reject) => {
      const attempt: Attempt = {
        fail(error) {
          reject(error);
          delivery.cancel(error);
        },
      };
      // Node.js reports a rejection only after the microtasks in which the handler may have returned.
      const end = <T>(settle: (value: T) => void, value: T): number =>
        turnEnd().push(() => {
          attempt.fail = undefined;
          settle(value);
        });
      // Scheduled now, a quick job ends before the worker plans its next requests.
      turnEnd();
      owners.run(ownerOf(delivery, attempt), execute, job, delivery, timeoutMs).then(
        (result) => end(resolve, result),
        (error) => end(reject, error),
      );
    });
  };
}

/** Keeps a job's unhandled rejection from ending the process, and with it the other jobs. */

import { AsyncLocalStorage } from 'node:async_hooks';

import { textOf } from '../errors.js';
import type { Executor } from '../job/worker.js';
import { detailsOf } from '../worker/details.js';
import { log, placeOf } from './log.js';

const owners = new AsyncLocalStorage<(error: Error) => void>();
const NODE_FLAGS = [...process.execArgv, process.env.NODE_OPTIONS].join(' ').replaceAll('_', '-');
const HAS_MODE = /--unhandled-rejections\b/.test(NODE_FLAGS);
/**
 * Whether a rejection has the context in which its promise was made. With context frames, it has that of the code that
 * rejected it, such as the socket of a shared client, which some other job may have opened.
 */
const KNOWS_OWNER =
  parseInt(process.versions.node) < 24
    ? !NODE_FLAGS.includes('--experimental-async-context-frame')
    : NODE_FLAGS.includes('--no-async-context-frame');

/** The owner of every rejection once a job has run, if the runtime cannot name the real one. */
let unknownOwner: ((error: Error) => void) | undefined;

function logUnowned(error: Error): void {
  log('WARNING', 'unhandled-rejection', { error: textOf(error), at: placeOf(detailsOf(error).stack) });
}

/** Whether the application has chosen what an unhandled rejection does. */
function hasOwnPolicy(): boolean {
  return HAS_MODE || process.listenerCount('unhandledRejection') + process.listenerCount('uncaughtException') > 0;
}

export function watchRejections(): void {
  process.on('uncaughtExceptionMonitor', (error, origin) => {
    const owner = owners.getStore() ?? unknownOwner;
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

export function owningRejections(execute: Executor): Executor {
  return (job, delivery, timeoutMs) => {
    if (!KNOWS_OWNER) unknownOwner = logUnowned;
    if (!KNOWS_OWNER || hasOwnPolicy()) return execute(job, delivery, timeoutMs);
    return new Promise((resolve, reject) => {
      let isRunning = true;
      const owner = (error: Error): void => {
        const { queue, attributes, job: { id } = delivery } = delivery;
        log('WARNING', 'unhandled-rejection', { queue, job: attributes.job, id, error: textOf(error) });
        reject(error);
        if (isRunning) delivery.cancel(error);
      };
      // Node.js reports a rejection only after the microtasks in which the handler may have returned.
      const end = <T>(settle: (value: T) => void, value: T): number =>
        turnEnd().push(() => {
          isRunning = false;
          settle(value);
        });
      // Scheduled now, a quick job ends before the worker plans its next requests.
      turnEnd();
      owners.run(owner, execute, job, delivery, timeoutMs).then(
        (result) => end(resolve, result),
        (error) => end(reject, error),
      );
    });
  };
}

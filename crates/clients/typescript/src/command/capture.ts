/** Copies what a job gives to `console` to the job's log. */

import { AsyncLocalStorage } from 'node:async_hooks';
import { format } from 'node:util';

import type { Executor } from '../job/worker.js';
import { addLine } from '../worker/job-log.js';

/** Holds the function that writes to the running job's log. */
export const runningLog = new AsyncLocalStorage<(text: string) => void>();

/** It must come before the modules, which may keep a method of `console`. */
export function captureConsole(): void {
  for (const level of ['debug', 'log', 'info', 'warn', 'error'] as const) {
    const print = console[level].bind(console);
    console[level] = (...args: unknown[]) => {
      print(...args);
      // The library's timers serve many jobs, in the context of the one that started them.
      const isOwn = typeof args[0] === 'string' && args[0].startsWith('laneway: ');
      if (!isOwn) runningLog.getStore()?.(format(...args));
    };
  }
}

export function capturing(execute: Executor): Executor {
  return (job, delivery, timeoutMs) =>
    runningLog.run((text) => addLine(delivery, text), execute, job, delivery, timeoutMs);
}

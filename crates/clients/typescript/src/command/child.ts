/** The program of a child process. Its arguments are the parent's process id, `--capture-logs` as a boolean, and the modules. It runs one job at a time. */

import { writeSync } from 'node:fs';
import { Worker } from 'node:worker_threads';

import { LanewayError, textOf } from '../errors.js';
import { RunningJob } from '../job/context.js';
import type { JobQueue } from '../job/queue.js';
import { findJob } from '../job/worker.js';
import { Delivery } from '../message.js';
import { callTraced } from '../tracing.js';
import { detailsOf } from '../worker/details.js';
import { lineOf } from '../worker/job-log.js';
import { captureConsole, runningLog } from './capture.js';
import { flushSends, loadModules } from './modules.js';
import { type Assignment, type Instruction, REPORTS_FD, type Report, encodeThrown } from './protocol.js';
import { command } from './registry.js';
import { type Rejection, owningRejections, watchRejections } from './rejections.js';

/** Keeps a tight loop from filling the channel. */
const PROGRESS_INTERVAL_MS = 50;
const ERROR_CHARS_MAX = 1_024;
/** It has its own thread, because a handler may block the main one for ever. Windows keeps the id of a dead parent. */
const WATCHDOG = `
  const parent = require('node:worker_threads').workerData;
  setInterval(() => {
    try {
      if (process.ppid === parent && process.kill(parent, 0)) return;
    } catch {}
    process.kill(process.platform === 'win32' ? process.pid : -process.pid, 'SIGKILL');
  }, 200);
`;

function report(message: Report): void {
  const bytes = Buffer.from(`${JSON.stringify(message)}\n`);
  for (let written = 0; written < bytes.length;) {
    try {
      written += writeSync(REPORTS_FD, bytes, written);
    } catch (error) {
      // Any other error means that the parent has gone.
      if (!['EAGAIN', 'EINTR'].includes((error as NodeJS.ErrnoException).code ?? '')) return;
    }
  }
}

function reportRejection(rejection: Rejection): void {
  report({ laneway: 'rejection', rejection });
}

let latest: Delivery<string> | undefined;
let onConfirmed: (() => void) | undefined;

/** The parent kills this process if the broker does not confirm the start. */
function confirmStart(): Promise<void> {
  report({ laneway: 'confirm' });
  return new Promise((resolve) => (onConfirmed = resolve));
}

const onReleased: (() => void)[] = [];

function askParent(queue: string): Promise<void> {
  report({ laneway: 'release', queue });
  return new Promise((resolve) => onReleased.push(resolve));
}

async function run(queue: JobQueue, assignment: Assignment, capturesLogs: boolean): Promise<void> {
  const delivery = (latest = new Delivery(assignment, assignment.receipt));
  let confirmed: Promise<void> | undefined;
  if (assignment.job?.confirmStart) delivery.confirmStart = () => (confirmed ??= confirmStart());
  let unsent: string | undefined;
  let [sentAt, isRunning] = [-Infinity, true];
  const flush = (): void => {
    if (unsent === undefined || !isRunning) return;
    report({ laneway: 'progress', progress: unsent });
    [unsent, sentAt] = [undefined, performance.now()];
  };
  const log = (value: unknown): void => {
    if (isRunning && delivery.keepsLog) report({ laneway: 'log', text: lineOf(value) });
  };
  const charge = (total: number): void => {
    if (isRunning) report({ laneway: 'charge', total });
  };
  const timer = setInterval(flush, PROGRESS_INTERVAL_MS);
  const save = (progress: string): void => {
    unsent = progress;
    if (performance.now() - sentAt >= PROGRESS_INTERVAL_MS) flush();
  };
  let outcome!: Report;
  let runsOn = false;
  try {
    await callTraced(async () => {
      const job = findJob(queue, delivery);
      const running = new RunningJob(queue.context.transport, job, delivery, { progress: save, log, charge });
      const handle = (): Promise<string | undefined> => job.execute(delivery, running).finally(() => (runsOn = false));
      const execute = owningRejections(
        capturesLogs ? () => runningLog.run((text) => running.log(text), handle) : handle,
        reportRejection,
      );
      runsOn = true;
      outcome = { laneway: 'returned', result: await execute(job, delivery, undefined) };
    }, delivery);
  } catch (error) {
    outcome = { laneway: 'threw', thrown: encodeThrown(error), runsOn };
  }
  clearInterval(timer);
  flush();
  isRunning = false;
  report({ laneway: 'memory', bytes: process.memoryUsage.rss() });
  if (!runsOn) return report(outcome);
  // The parent kills this process once it hears the outcome, so the application's exit listeners come first.
  process.once('exit', () => report(outcome));
  process.exit(1);
}

async function main([parent, captures, ...modules]: string[]): Promise<void> {
  new Worker(WATCHDOG, { eval: true, workerData: Number(parent), execArgv: [], env: {} }).unref();
  // A service manager signals every process, and the parent decides when its children stop.
  for (const signal of ['SIGTERM', 'SIGINT']) process.on(signal, () => undefined);
  // An error outside the handler's promise, as in a timer, ends the process unless the application catches it.
  process.on('uncaughtExceptionMonitor', (error) =>
    report({ laneway: 'uncaught', text: textOf(error).slice(0, ERROR_CHARS_MAX), details: detailsOf(error) }),
  );
  // This listener also keeps the process alive if a module awaits something that never happens.
  process.on('disconnect', () => {
    // The parent may be dead, and this process may exit before the watchdog has ended the programs that it started.
    if (process.platform !== 'win32') process.on('exit', () => process.kill(-process.pid, 'SIGKILL'));
    void flushSends().finally(() => process.exit());
  });
  if (captures === 'true') captureConsole();
  const { queues } = await loadModules(modules);
  command.askParent = askParent;
  watchRejections();
  process.on('message', (instruction: Instruction) => {
    if (instruction === 'released') return onReleased.shift()?.();
    if (instruction === 'confirmed') return onConfirmed?.();
    if (instruction === 'cancel')
      return latest?.cancel(new LanewayError('the worker is stopping', { code: 'shutdown' }));
    const queue = queues.get(instruction.queue);
    if (!queue) throw new Error(`the modules no longer have jobs for the queue ${JSON.stringify(instruction.queue)}`);
    report({ laneway: 'started' });
    void run(queue, instruction, captures === 'true');
  });
  report({ laneway: 'ready' });
}

void main(process.argv.slice(2));

/** Runs jobs in child processes, one at a time in each. */

import { type ChildProcess, fork } from 'node:child_process';
import { join } from 'node:path';
import type { Readable } from 'node:stream';
import { setTimeout as sleep } from 'node:timers/promises';

import { LanewayError, Postpone } from '../errors.js';
import type { Executor } from '../job/worker.js';
import type { Delivery } from '../message.js';
import { returnPrefetched } from '../worker.js';
import { withTimeout } from '../worker/calls.js';
import { type ErrorDetails, withDetails } from '../worker/details.js';
import { addLine } from '../worker/job-log.js';
import { log, logRejection, logWarning } from './log.js';
import { START_FOLDER } from './modules.js';
import { type Assignment, type Instruction, REPORTS_FD, type Report, decodeThrown } from './protocol.js';

const HAS_GROUPS = process.platform !== 'win32';
/** The pause after a child has failed to start. */
const RESTART_DELAY_MS = 1_000;
const EXIT_TIMEOUT_MS = 5_000;
/** The wait for the last reports of a child that has ended, in case one of its programs holds the pipe open. */
const DRAIN_TIMEOUT_MS = 1_000;

export interface PoolOptions {
  readonly startTimeoutMs: number;
  /** A child is replaced after this many jobs, or after a job that leaves it with more resident memory. */
  readonly jobsMax: number;
  readonly memoryBytesMax: number;
  readonly capturesLogs: boolean;
  /** Without it, a stop kills a child as soon as it cancels its job. */
  readonly cancelTimeoutMs: number | undefined;
}

/** It starts children on demand, so the worker's concurrency bounds their number. */
export class Pool {
  readonly #modules: readonly string[];
  readonly #options: PoolOptions;
  readonly #children = new Set<Child>();
  readonly #idle: Child[] = [];

  constructor(modules: readonly string[], options: PoolOptions) {
    this.#modules = modules;
    this.#options = options;
  }

  readonly execute: Executor = async (_job, delivery, timeoutMs) => {
    const child = this.#take();
    let isAssigned = false;
    const kill = (): void => {
      const { cancelTimeoutMs } = this.#options;
      const isStop = (delivery.signal.reason as LanewayError).code === 'shutdown';
      if (isStop && isAssigned && cancelTimeoutMs) child.cancel(cancelTimeoutMs);
      else child.kill();
    };
    delivery.signal.addEventListener('abort', kill);
    try {
      // Loading the modules has a timeout of its own.
      await child.ready;
      isAssigned = true;
      const result = child.run(delivery);
      return await (timeoutMs === undefined
        ? result
        : withTimeout(result, [delivery], { ms: timeoutMs, onTimeout: 'retry', warn: logWarning }));
    } catch (error) {
      if (!isAssigned && delivery.signal.aborted) throw new Postpone(0);
      if (child.hasStarted || child.isHung || delivery.signal.aborted) throw error;
      // The job has not run, so it keeps its attempt.
      log('WARNING', 'postponing', { error: `a child process ${await child.ended} before it could run a job` });
      throw new Postpone(RESTART_DELAY_MS);
    } finally {
      delivery.signal.removeEventListener('abort', kill);
      // A cancelled handler may have passed its timeout since.
      if (delivery.hasTimedOut) child.kill();
      this.#return(child);
    }
  };

  async close(): Promise<void> {
    await Promise.all([...this.#children].map((child) => child.close()));
  }

  #return(child: Child): void {
    const { jobs, memoryBytes, isAlive } = child;
    if (!isAlive) return;
    if (jobs < this.#options.jobsMax && memoryBytes <= this.#options.memoryBytesMax) return void this.#idle.push(child);
    log('INFO', 'replacing', { jobs, mib: Math.round(memoryBytes / 2 ** 20) });
    void child.close();
  }

  #take(): Child {
    for (let child = this.#idle.pop(); child; child = this.#idle.pop()) if (child.isAlive) return child;
    const child = new Child(this.#modules, this.#options);
    this.#children.add(child);
    void child.ended.then(() => this.#children.delete(child));
    return child;
  }
}

class Child {
  /** Resolves when it has loaded the modules, and rejects if it ends first or takes too long. */
  readonly ready: Promise<unknown>;
  /** Says how it ended. */
  readonly ended: Promise<string>;
  isAlive = true;
  /** Whether it has begun the latest job. */
  hasStarted = false;
  /** Whether it was killed because it did not load the modules in time. */
  isHung = false;
  jobs = 0;
  /** Its resident memory after the latest job. */
  memoryBytes = 0;
  readonly #process: ChildProcess;
  #delivery: Delivery<string> | undefined;
  /** The latest job's last uncaught error, which explains the end of the process. */
  #uncaught: { text: string; details: ErrorDetails } | undefined;
  #waiter: { resolve(result: string | undefined): void; reject(error: Error): void } | undefined;

  constructor(modules: readonly string[], { startTimeoutMs, capturesLogs }: PoolOptions) {
    // In a group of its own it misses a terminal's Ctrl-C, and the programs that it starts can be killed with it.
    this.#process = fork(join(__dirname, 'child.js'), [String(process.pid), String(capturesLogs), ...modules], {
      cwd: START_FOLDER,
      detached: HAS_GROUPS,
      // JSON could not carry a bigint.
      serialization: 'advanced',
      stdio: ['ignore', 'inherit', 'inherit', 'ipc', 'pipe'],
    });
    const timer = setTimeout(() => {
      this.isHung = true;
      this.kill();
      const text = `the job's process did not load the modules within ${startTimeoutMs} ms; see --start-timeout`;
      this.#waiter?.reject(new LanewayError(text, { code: 'start_timeout' }));
    }, startTimeoutMs);
    const loaded = new Promise((resolve, reject) => (this.#waiter = { resolve, reject }));
    this.ready = loaded.finally(() => clearTimeout(timer));
    // Without a listener, Node.js would keep all that the application sends for a process manager.
    this.#process.on('message', () => undefined);
    const drained = this.#readReports();
    this.ended = new Promise((resolve) => {
      const end = async (how: string): Promise<void> => {
        this.kill();
        await Promise.race([drained, sleep(DRAIN_TIMEOUT_MS, undefined, { ref: false })]);
        const cause = this.#uncaught ? ` after an uncaught error: ${this.#uncaught.text}` : '';
        const error = new LanewayError(`the job's process ${how}${cause}`, { code: 'process_died' });
        this.#waiter?.reject(this.#uncaught ? withDetails(error, this.#uncaught.details) : error);
        resolve(how);
      };
      this.#process.on('error', (error) => void end(`failed (${error.message})`));
      this.#process.on(
        'exit',
        (code, signal) => void end(signal ? `was killed by ${signal}` : `exited with code ${code}`),
      );
    });
  }

  run(delivery: Delivery<string>): Promise<string | undefined> {
    const { id, queue, lane, body, data, attempt, attributes, job, receipt, keepsLog, takesCosts } = delivery;
    this.#delivery = delivery;
    this.jobs++;
    this.hasStarted = false;
    this.#uncaught = undefined;
    return new Promise((resolve, reject) => {
      this.#waiter = { resolve, reject };
      this.#process.send({
        id,
        queue,
        lane,
        body,
        data,
        attempt,
        attributes,
        job,
        receipt,
        keepsLog,
        takesCosts,
      } satisfies Assignment);
    });
  }

  /** Aborts the signal of its job, and leaves it `ms` to end. */
  cancel(ms: number): void {
    this.#instruct('cancel');
    setTimeout(() => this.kill(), ms).unref();
  }

  kill(): void {
    const { pid } = this.#process;
    if (!this.isAlive) return;
    this.isAlive = false;
    try {
      if (pid) process.kill(HAS_GROUPS ? -pid : pid, 'SIGKILL');
    } catch {
      // It has ended, and left no process behind.
    }
  }

  async close(): Promise<void> {
    const timer = setTimeout(() => this.kill(), EXIT_TIMEOUT_MS);
    if (this.#process.connected) this.#process.disconnect();
    await this.ended;
    clearTimeout(timer);
  }

  #instruct(instruction: Instruction): void {
    if (this.#process.connected) this.#process.send(instruction);
  }

  #confirmStart(): void {
    this.#delivery?.confirmStart?.().then(
      () => {
        this.#delivery?.start();
        this.#process.send('confirmed' satisfies Instruction);
      },
      () => this.kill(),
    );
  }

  /** Resolves once it has heard the last one. */
  #readReports(): Promise<unknown> {
    // A process that could not be started may have no pipes.
    const input = this.#process.stdio?.[REPORTS_FD] as Readable | undefined;
    if (!input) return Promise.resolve();
    // `readline` would also split at U+2028, which JSON does not escape.
    let unfinished = '';
    input.setEncoding('utf8').on('data', (text: string) => {
      const lines = text.split('\n');
      lines[0] = unfinished + lines[0];
      unfinished = lines.pop() ?? '';
      for (const line of lines) this.#hear(JSON.parse(line) as Report);
    });
    return new Promise((resolve) => input.on('close', resolve).on('error', resolve));
  }

  #hear(report: Report): void {
    if (report.laneway === 'ready') this.#waiter?.resolve(undefined);
    else if (report.laneway === 'started') this.hasStarted = true;
    else if (report.laneway === 'confirm') this.#confirmStart();
    else if (report.laneway === 'release') void returnPrefetched(report.queue).then(() => this.#instruct('released'));
    else if (report.laneway === 'progress' && this.#delivery) this.#delivery.progress = report.progress;
    else if (report.laneway === 'charge' && this.#delivery) this.#delivery.charge = report.total;
    else if (report.laneway === 'log' && this.#delivery) addLine(this.#delivery, report.text);
    else if (report.laneway === 'memory') this.memoryBytes = report.bytes;
    else if (report.laneway === 'uncaught') this.#uncaught = report;
    else if (report.laneway === 'returned') this.#waiter?.resolve(report.result);
    else if (report.laneway === 'rejection') logRejection(report.rejection);
    else if (report.laneway === 'threw') {
      if (report.runsOn) this.kill();
      this.#waiter?.reject(decodeThrown(report.thrown));
    }
  }
}

#!/usr/bin/env node
/** The worker command. It is not named `laneway`, because npm would put it on the path ahead of the broker. */

import { inspect, parseArgs } from 'node:util';

import { log, logAttempt } from './command/log.js';
import { flushSends, loadQueues } from './command/modules.js';
import { Pool } from './command/pool.js';
import { LanewayError, checkInteger, invalid, printable, textOf } from './errors.js';
import type { JobQueue } from './job/queue.js';
import { createJobWorker } from './job/worker.js';
import { type WorkOptions, runUntilSignal } from './queue.js';
import { detailsOf } from './worker/details.js';

const USAGE = `Usage: laneway-worker MODULE... [OPTION]...

Runs the jobs that the modules declare, until SIGTERM or Ctrl-C. A module is a file, ESM or CommonJS.

  --queue NAME                serve only this queue; can be repeated
  --concurrency N             jobs that run at once in each queue (default 8)
  --processes N               instead, run them in up to N child processes for each queue
  --timeout SECONDS           fail an attempt after this time (default: no limit)
  --start-timeout SECONDS     fail an attempt whose new child process takes longer to load the modules (default 120)
  --lease SECONDS             how long the jobs of a dead worker stay with it (default 30)
  --shutdown-timeout SECONDS  how long a stop waits for running jobs (default 25)
`;

const FLAGS = {
  queue: { type: 'string', multiple: true },
  concurrency: { type: 'string' },
  processes: { type: 'string' },
  timeout: { type: 'string' },
  'start-timeout': { type: 'string' },
  lease: { type: 'string' },
  'shutdown-timeout': { type: 'string' },
  help: { type: 'boolean', short: 'h' },
} as const;

interface Plan {
  readonly modules: string[];
  readonly queues: JobQueue[];
  readonly options: WorkOptions;
  readonly forks: boolean;
  readonly startTimeoutMs: number;
}

/** Returns nothing if the user asked for help. */
async function plan(): Promise<Plan | undefined> {
  const { values, positionals: modules } = parseArgs({ options: FLAGS, allowPositionals: true });
  if (values.help) return undefined;
  if (modules.length === 0) throw invalid('name at least one module; see --help');
  if (values.concurrency && values.processes) throw invalid('use --concurrency or --processes, not both');
  const number = (
    flag: Exclude<keyof typeof FLAGS, 'queue' | 'help'>,
    min: number,
    max: number,
    scale = 1,
  ): number | undefined => {
    const text = values[flag];
    if (text === undefined) return undefined;
    if (!/^\d+(\.\d+)?$/.test(text) || Number(text) < min || Number(text) > max)
      throw invalid(`--${flag} must be a number from ${min} to ${max}, not ${inspect(text)}`);
    return scale === 1 ? checkInteger(`--${flag}`, Number(text), min, max) : Math.round(Number(text) * scale);
  };
  const options = {
    concurrency: number('processes', 1, 1_000) ?? number('concurrency', 1, 10_000) ?? 8,
    timeoutMs: number('timeout', 0.001, 2_000_000, 1000),
    leaseSeconds: number('lease', 1, 3_600),
    shutdownTimeoutMs: number('shutdown-timeout', 0, 86_400, 1000),
  };
  const startTimeoutMs = number('start-timeout', 0.001, 86_400, 1000) ?? 120_000;
  const declared = await loadQueues(modules);
  if (declared.size === 0)
    throw invalid(
      'the modules declare no jobs; they must call queue.job() of the laneway package that has this command',
    );
  const queues = [...new Set(values.queue ?? declared.keys())].map((name) => {
    const queue = declared.get(name);
    if (queue) return queue;
    throw invalid(
      `the modules have no jobs for the queue ${inspect(name)}, only for ${[...declared.keys()].join(', ')}`,
    );
  });
  return { modules, queues, options, forks: values.processes !== undefined, startTimeoutMs };
}

/** An error that ends one worker stops the others too. */
async function serve({ modules, queues, options, forks, startTimeoutMs }: Plan): Promise<void> {
  const pool = forks
    ? new Pool(modules, startTimeoutMs, (error) => log('WARNING', 'postponing', { error }))
    : undefined;
  const workers = queues.map((queue) =>
    createJobWorker(queue, options, { execute: pool?.execute, observe: logAttempt }),
  );
  const stop = (): void => workers.forEach((worker) => worker.stop());
  const run = async (): Promise<void> => {
    for (const { name, jobs } of queues) log('INFO', 'serving', { queue: name, jobs: [...jobs.keys()].join(' ') });
    const ends = await Promise.allSettled(workers.map((worker) => worker.run().finally(stop)));
    await Promise.all([pool?.close(), flushSends()]);
    for (const end of ends) if (end.status === 'rejected') throw end.reason;
  };
  await runUntilSignal({ run, stop }, (text) => log('WARNING', text, {}));
}

/** It does not wait for the event loop to empty, because a module may hold connections of its own. */
function exit(code: number, error?: unknown): void {
  const cause = error instanceof Error && !(error instanceof LanewayError) ? error.cause : undefined;
  const detail =
    cause === undefined
      ? ''
      : `: ${cause instanceof LanewayError ? cause.message : (detailsOf(cause).stack ?? textOf(cause))}`;
  const text = error === undefined ? '' : `laneway-worker: ${printable(textOf(error) + detail)}\n`;
  process.stdout.write('', () => process.stderr.write(text, () => process.exit(code)));
}

plan().then(
  (planned) => {
    if (!planned) return void process.stdout.write(USAGE);
    serve(planned).then(
      () => exit(0),
      (error) => exit(1, error),
    );
  },
  (error) => exit(2, error),
);

#!/usr/bin/env node
/** The worker command. It is not named `laneway`, because npm would put it on the path ahead of the broker. */

import { inspect, parseArgs } from 'node:util';

import { captureConsole, capturing } from './command/capture.js';
import type { HealthAddress } from './command/health-server.js';
import { Health } from './command/health.js';
import { log, logAttempt, logRejection, logTo, logWarning } from './command/log.js';
import { type Declarations, flushSends, loadModules } from './command/modules.js';
import { Pool, type PoolOptions } from './command/pool.js';
import { command } from './command/registry.js';
import { owningRejections, watchRejections } from './command/rejections.js';
import { isReloaded, runWithReload } from './command/reload.js';
import { whenEmpty } from './command/until-empty.js';
import { LanewayError, checkInteger, invalid, printable, textOf } from './errors.js';
import { createJobWorker, inThisProcess } from './job/worker.js';
import { type WorkOptions, runUntilSignal } from './queue.js';
import { checkOnTimeout } from './worker/calls.js';
import { detailsOf } from './worker/details.js';

const USAGE = `Usage: laneway-worker MODULE... [OPTION]...

Runs the jobs and handlers that the modules declare or import, until SIGTERM or Ctrl-C. A module is a file, ESM or CommonJS.

  --queue NAME                  serve only this queue; can be repeated
  --concurrency N               jobs that run at once in each queue (default 8)
  --processes N                 instead, run them in up to N child processes for each queue
  --max-jobs-per-process N      replace a child process after this many jobs
  --max-memory-per-process MIB  replace a child process that holds more memory after a job
  --prefetch N                  jobs that may wait for a handler; 0 turns prefetch off (default: adaptive)
  --timeout SECONDS             fail an attempt after this time (default: no limit)
  --on-timeout ACTION           retry at once, or wait until the handler has ended (default: wait if runs must not overlap)
  --start-timeout SECONDS       fail an attempt whose new child process takes longer to load the modules (default 120)
  --lease SECONDS               how long the jobs of a dead worker stay with it (default 30)
  --shutdown-timeout SECONDS    how long a stop waits for running jobs (default 25)
  --cancel-timeout SECONDS      how long they then have to end once cancelled (default: 4.5, or 10 with --shutdown-timeout)
  --until-empty                 exit once the queues have no ready job, and none runs here
  --health-port PORT            serve GET /livez and GET /readyz on this port
  --health-host HOST            the address for that port (default: all interfaces)
  --log-to TARGET               write this command's lines to stderr, or give them to the client's logger (default: stderr)
  --capture-logs                also write what a job gives to console to the job's log
  --prune-schedules             delete the schedules of the served queues that no job declares any more
  --reload                      restart when a source file under the current folder changes
`;

const NUMBER_FLAGS = {
  concurrency: { type: 'string' },
  processes: { type: 'string' },
  prefetch: { type: 'string' },
  'max-jobs-per-process': { type: 'string' },
  'max-memory-per-process': { type: 'string' },
  timeout: { type: 'string' },
  'start-timeout': { type: 'string' },
  lease: { type: 'string' },
  'shutdown-timeout': { type: 'string' },
  'cancel-timeout': { type: 'string' },
  'health-port': { type: 'string' },
} as const;

const FLAGS = {
  ...NUMBER_FLAGS,
  queue: { type: 'string', multiple: true },
  'on-timeout': { type: 'string' },
  'health-host': { type: 'string' },
  'log-to': { type: 'string', default: 'stderr' },
  'until-empty': { type: 'boolean' },
  'capture-logs': { type: 'boolean' },
  'prune-schedules': { type: 'boolean' },
  reload: { type: 'boolean' },
  help: { type: 'boolean', short: 'h' },
} as const;

interface Settings {
  readonly modules: string[];
  readonly queueNames: string[] | undefined;
  readonly options: WorkOptions;
  /** Only with `--processes`. */
  readonly pool: PoolOptions | undefined;
  readonly cancelTimeoutMs: number | undefined;
  readonly health: HealthAddress | undefined;
  readonly endsWhenEmpty: boolean;
  readonly usesLogger: boolean;
  readonly capturesLogs: boolean;
  readonly prunesSchedules: boolean;
  readonly reloads: boolean;
}

/** Returns nothing if the user asked for help. */
function parseFlags(): Settings | undefined {
  const { values, positionals: modules } = parseArgs({ options: FLAGS, allowPositionals: true });
  if (values.help) return undefined;
  if (modules.length === 0) throw invalid('name at least one module; see --help');
  if (values.concurrency && values.processes) throw invalid('use --concurrency or --processes, not both');
  if ((values['max-jobs-per-process'] ?? values['max-memory-per-process']) && !values.processes)
    throw invalid('--max-jobs-per-process and --max-memory-per-process need --processes');
  if (values['health-host'] !== undefined && !values['health-port']) throw invalid('--health-host needs --health-port');
  if (values['until-empty'] && values.reload) throw invalid('use --until-empty or --reload, not both');
  if (!['stderr', 'logger'].includes(values['log-to'])) throw invalid("--log-to must be 'stderr' or 'logger'");
  const number = (flag: keyof typeof NUMBER_FLAGS, min: number, max: number, scale = 1): number | undefined => {
    const text = values[flag];
    if (text === undefined) return undefined;
    if (!/^\d+(\.\d+)?$/.test(text) || Number(text) < min || Number(text) > max)
      throw invalid(`--${flag} must be a number from ${min} to ${max}, not ${inspect(text)}`);
    return scale === 1 ? checkInteger(`--${flag}`, Number(text), min, max) : Math.round(Number(text) * scale);
  };
  const options = {
    concurrency: number('processes', 1, 1_000) ?? number('concurrency', 1, 10_000) ?? 8,
    prefetch: number('prefetch', 0, 10_000),
    timeoutMs: number('timeout', 0.001, 2_000_000, 1000),
    onTimeout: checkOnTimeout(values['on-timeout'], '--on-timeout'),
    leaseSeconds: number('lease', 1, 3_600),
    shutdownTimeoutMs: number('shutdown-timeout', 0, 86_400, 1000),
  };
  const capturesLogs = values['capture-logs'] ?? false;
  const cancelTimeoutMs = number('cancel-timeout', 0, 86_400, 1000);
  const port = number('health-port', 1, 65_535);
  const pool = {
    capturesLogs,
    cancelTimeoutMs,
    startTimeoutMs: number('start-timeout', 0.001, 86_400, 1000) ?? 120_000,
    jobsMax: number('max-jobs-per-process', 1, 1e9) ?? Infinity,
    memoryBytesMax: number('max-memory-per-process', 1, 1e9, 2 ** 20) ?? Infinity,
  };
  return {
    modules,
    queueNames: values.queue,
    options,
    pool: values.processes === undefined ? undefined : pool,
    cancelTimeoutMs,
    health: port === undefined ? undefined : { port, host: values['health-host'] },
    endsWhenEmpty: values['until-empty'] ?? false,
    usesLogger: values['log-to'] === 'logger',
    capturesLogs,
    prunesSchedules: values['prune-schedules'] ?? false,
    reloads: values.reload ?? false,
  };
}

/** Loads the modules, and keeps what `--queue` selects. */
async function choose({ modules, queueNames, capturesLogs }: Settings): Promise<Declarations> {
  if (capturesLogs) captureConsole();
  const { queues, handlers } = await loadModules(modules);
  const known = new Set([...queues.keys(), ...handlers.map(({ queue }) => queue)]);
  if (known.size === 0)
    throw invalid(
      'the modules declare no jobs; they must call queue.job() or queue.handler() of the laneway package that has this command',
    );
  const chosen = queueNames ?? [...known];
  for (const name of chosen) {
    if (!known.has(name))
      throw invalid(`the modules have no jobs for the queue ${inspect(name)}, only for ${[...known].join(', ')}`);
  }
  return {
    queues: new Map([...queues].filter(([name]) => chosen.includes(name))),
    handlers: handlers.filter(({ queue }) => chosen.includes(queue)),
  };
}

/** An error that ends one worker stops the others too. */
async function serve(settings: Settings, { queues, handlers }: Declarations): Promise<void> {
  const { modules, options, prunesSchedules } = settings;
  command.workers = new Set();
  command.cancelTimeoutMs = settings.cancelTimeoutMs;
  if (settings.usesLogger)
    logTo(
      new Map([
        ...[...queues].map(([name, { context }]) => [name, context.log] as const),
        ...handlers.map(({ queue, context }) => [queue, context.log] as const),
      ]),
    );
  const pool = settings.pool && new Pool(modules, settings.pool);
  const workers = [
    ...[...queues.values()].map((queue) => {
      const here = inThisProcess(queue, options);
      const execute = pool?.execute ?? owningRejections(settings.capturesLogs ? capturing(here) : here, logRejection);
      return createJobWorker(queue, options, {
        execute,
        isIsolated: Boolean(pool),
        observe: logAttempt,
        prunesSchedules,
      });
    }),
    ...handlers.map((handler) => handler.worker(options)),
  ];
  const stop = (): void => {
    command.isExiting = true;
    command.health?.beat();
    for (const worker of workers) worker.stop();
  };
  const run = async (): Promise<void> => {
    for (const [queue, { jobs }] of queues) log('INFO', 'serving', { queue, jobs: [...jobs.keys()].join(' ') });
    for (const { queue, group } of handlers) log('INFO', 'serving', { queue, group });
    command.isStarting = true;
    const runs = workers.map((worker) => worker.run().finally(stop));
    command.isStarting = false;
    const ends = await Promise.allSettled(runs);
    await Promise.all([pool?.close(), flushSends()]);
    for (const end of ends) if (end.status === 'rejected') throw end.reason;
  };
  onStop = stop;
  if (settings.endsWhenEmpty) whenEmpty(() => (log('INFO', 'empty', {}), stop()));
  watchRejections();
  await runUntilSignal({ run, stop }, logWarning);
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

/** Stops the command without a signal's default action. While the modules load, there is nothing to wait for. */
let onStop = (): void => exit(0);

async function main(): Promise<void> {
  const settings = parseFlags();
  if (!settings) return void process.stdout.write(USAGE);
  // Like `console`, it goes on when the reader of its lines has gone.
  process.stderr.on('error', () => undefined);
  if (isReloaded) process.once('disconnect', () => onStop());
  if (isReloaded && !process.connected) return onStop();
  const supervises = settings.reloads && !isReloaded;
  // A container's first process ignores a signal that has no listener, and would then start jobs after its stop.
  if (process.pid === 1 && !supervises) process.on('SIGTERM', () => onStop());
  if (settings.health && !supervises) command.health = await Health.listen(settings.health);
  const running = supervises ? runWithReload() : serve(settings, await choose(settings));
  await running.then(
    () => exit(0),
    (error) => exit(1, error),
  );
}

main().catch((error) => exit(2, error));

/** For an application's tests: a throwaway broker, and jobs and transactions without one. */

import { type ChildProcess, spawn } from 'node:child_process';
import { rmSync } from 'node:fs';
import { mkdtemp, readFile, open } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { Client, type ClientOptions } from './client.js';
import { sleep } from './clock.js';
import { checkOptions, textOf } from './errors.js';
import { type DevControls, devControls, requestOnce } from './testing/dev.js';
import { redirect } from './testing/modes.js';

export { type TestJob, type TestJobFields, testJob } from './job/testing.js';
export { type Commit, recordTransactions, testBatch, testMessage } from './recording.js';
export type { DevControls, FaultEvent } from './testing/dev.js';
export { type InlineOptions, type TestMode, inline, record, redirect } from './testing/modes.js';
export type { SentMessage } from './testing/store.js';

const STOP_TIMEOUT_MS = 10_000;
const LOG_TAIL_CHARS = 4_000;
const HOW_TO_INSTALL = 'install the package laneway-server, put laneway on PATH, or set LANEWAY_BINARY to it';

export interface BrokerOptions {
  /** By default `LANEWAY_BINARY`, then that of the package `laneway-server`, and then `laneway` from `PATH`. */
  binary?: string;
  /** The longest wait until it is ready. The default is 60,000. */
  timeoutMs?: number;
  /** Until `stop`, every client of this process uses this broker, whatever its own address. */
  redirect?: boolean;
  /** As for `laneway dev --faults`: `all`, or a list such as `repeat=1,slow=0.05`. */
  faults?: string;
  /** Decides which requests get a fault. The default is a random one. */
  seed?: number;
  /** Runs a cluster of this many processes. */
  nodes?: number;
  /** Whether `stop` rejects if a fault that was asked for never happened. The default is true. */
  requireFaults?: boolean;
}

export interface Broker {
  readonly url: string;
  /** Stops the broker and deletes its data. */
  stop(): Promise<void>;
}

export interface TestBroker extends Broker {
  /** A new client of this broker, which `stop` closes. It ignores the `LANEWAY_*` variables. */
  client(options?: Omit<ClientOptions, 'urls'>): Client;
}

export interface DevBroker extends TestBroker, DevControls {
  /** The URLs of all its nodes. */
  readonly urls: readonly string[];
}

/** Runs `test` with a broker of its own. If it throws under faults, the seed and the faults that happened are printed. */
export async function withBroker<T>(options: BrokerOptions, test: (broker: DevBroker) => T | Promise<T>): Promise<T> {
  // A check in `stop` would hide the test's own error.
  const broker = await startBroker({ ...options, requireFaults: false });
  try {
    const result = await test(broker);
    if (options.requireFaults ?? true) await broker.checkFaults();
    return result;
  } catch (error) {
    const happened = await broker.faults().catch(() => []);
    if (options.faults || happened.length > 0) process.stderr.write(`${await broker.report()}\n`);
    throw error;
  } finally {
    await broker.stop();
  }
}

/** Starts `laneway dev` on a free port with a temporary directory, and waits until it is ready. It ends with this process at the latest. */
export async function startBroker(options: BrokerOptions = {}): Promise<DevBroker> {
  checkOptions('startBroker', options, ['binary', 'timeoutMs', 'redirect', 'faults', 'seed', 'nodes', 'requireFaults']);
  const { binary, timeoutMs = 60_000, requireFaults = true } = options;
  const { program, ifMissing } = findBinary(binary);
  const folder = await mkdtemp(join(tmpdir(), 'laneway-'));
  const logPath = join(folder, 'broker.log');
  const log = await open(logPath, 'w');
  // The developer's own settings must not reach a throwaway broker.
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('LANEWAY_')));
  const flags = ['dev', '--listen', '127.0.0.1:0', '--log-format', 'json', '--data', join(folder, 'data')];
  for (const name of ['faults', 'seed', 'nodes'] as const) {
    if (options[name] !== undefined) flags.push(`--${name}=${options[name]}`);
  }
  // In a process group of its own, a launcher can be killed together with the broker that it has started.
  const child = spawn(program, flags, { env, stdio: ['ignore', log.fd, log.fd], detached: true });
  const watchdog = child.pid === undefined ? undefined : startWatchdog(child.pid, folder);
  let ended: string | undefined;
  const exit = new Promise<string>((resolve) => {
    child.on('error', (error: NodeJS.ErrnoException) => resolve(error.code === 'ENOENT' ? ifMissing : error.message));
    child.on('exit', (code, signal) => resolve(`it exited with ${code ?? signal}`));
  }).then((reason) => {
    ended = reason;
    // Another process may now get the broker's id.
    watchdog?.kill('SIGKILL');
  });
  await log.close();

  const clients: Client[] = [];
  let endRedirect: (() => Promise<void>) | undefined;
  const cleanUp = (): void => {
    killGroup(child);
    rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
  };
  const stop = async (): Promise<void> => {
    await Promise.allSettled(clients.map((client) => client.close()));
    await endRedirect?.();
    const timer = setTimeout(() => killGroup(child), STOP_TIMEOUT_MS);
    child.ref();
    child.kill('SIGTERM');
    await exit;
    clearTimeout(timer);
    process.off('exit', cleanUp);
    cleanUp();
  };
  process.once('exit', cleanUp);
  child.unref();

  const deadline = performance.now() + timeoutMs;
  while (ended === undefined && performance.now() < deadline) {
    const urls = listeningUrls(await readFile(logPath, 'utf8'));
    const [url] = urls;
    if (url && urls.length >= (options.nodes ?? 1) && (await Promise.all(urls.map(isReady))).every(Boolean)) {
      if (options.redirect) endRedirect = redirect(url);
      const client: TestBroker['client'] = (clientOptions) => {
        const created = new Client({ token: '', caFile: '', ...clientOptions, urls });
        clients.push(created);
        return created;
      };
      const controls = devControls(urls, Boolean(options.faults));
      const checkAndStop = async (): Promise<void> => {
        try {
          if (requireFaults && ended === undefined) await controls.checkFaults();
        } finally {
          await stop();
        }
      };
      return { url, urls, client, stop: checkAndStop, ...controls };
    }
    await sleep(25);
  }
  const reason = ended ?? `it was not ready after ${timeoutMs} ms`;
  const tail = (await readFile(logPath, 'utf8')).slice(-LOG_TAIL_CHARS);
  await stop();
  throw new Error(`cannot start ${program}: ${reason}\n${tail}`.trim());
}

/** Returns the program to run, and what to tell the user if it does not exist. */
function findBinary(binary: string | undefined): { program: string; ifMissing: string } {
  const ifMissing = `there is no such executable; ${HOW_TO_INSTALL}`;
  const chosen = binary ?? (process.env.LANEWAY_BINARY || undefined);
  if (chosen !== undefined) return { program: chosen, ifMissing };
  // Under pnpm's strict layout, the project can see the package and this library cannot.
  for (const from of [join(process.cwd(), 'package.json'), __filename]) {
    const load = createRequire(from);
    try {
      load.resolve('laneway-server');
    } catch {
      continue;
    }
    try {
      return { program: (load('laneway-server') as { binaryPath(): string }).binaryPath(), ifMissing };
    } catch (error) {
      // The package has no binary for this platform, but the user may have built one.
      return { program: 'laneway', ifMissing: textOf(error) };
    }
  }
  return { program: 'laneway', ifMissing };
}

/**
 * Cleans up when no exit handler runs, as after a signal or in a test runner's sandbox.
 * The shell waits for the end of its input, a pipe that closes with this process.
 */
function startWatchdog(group: number, folder: string): ChildProcess {
  const script = 'read -r line; kill -s KILL -- "-$1"; rm -rf -- "$2"';
  const watchdog = spawn('/bin/sh', ['-c', script, 'laneway-watchdog', String(group), folder], {
    stdio: ['pipe', 'ignore', 'ignore'],
    detached: true,
  });
  // Without a shell, the exit handler still cleans up.
  watchdog.on('error', () => undefined).unref();
  return watchdog;
}

function killGroup({ pid, exitCode, signalCode }: ChildProcess): void {
  if (pid === undefined || exitCode !== null || signalCode !== null) return;
  try {
    process.kill(-pid, 'SIGKILL');
  } catch {
    // It has just ended.
  }
}

/** In the order of the nodes' numbers, with which the lines of a cluster begin. */
function listeningUrls(log: string): string[] {
  const lines = log.split('\n').filter((text) => text.includes('"message":"listening"'));
  lines.sort();
  const addresses = lines.flatMap((line) => /"address":"([\d.:]+)"/.exec(line)?.[1] ?? []);
  return [...new Set(addresses)].map((address) => `http://${address}`);
}

async function isReady(url: string): Promise<boolean> {
  try {
    return (await requestOnce(url, { method: 'GET', path: '/readyz' }, 5_000)).status === 200;
  } catch {
    return false;
  }
}

/** For an application's tests: a throwaway broker, and jobs and transactions without one. */

import { spawn } from 'node:child_process';
import { rmSync } from 'node:fs';
import { mkdtemp, readFile, open } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { request } from 'undici';

import { checkOptions } from './errors.js';

export { type TestJob, type TestJobFields, testJob } from './job/testing.js';
export { type Commit, recordTransactions, testMessage } from './recording.js';

const STOP_TIMEOUT_MS = 10_000;
const LOG_TAIL_CHARS = 4_000;

export interface BrokerOptions {
  /** By default `LANEWAY_BINARY`, or else `laneway` from `PATH`. */
  binary?: string;
  /** The longest wait until it is ready. The default is 60,000. */
  timeoutMs?: number;
}

export interface Broker {
  readonly url: string;
  /** Stops the broker and deletes its data. */
  stop(): Promise<void>;
}

/** Starts `laneway dev` on a free port with a temporary directory, and waits until it is ready. It ends with this process at the latest. */
export async function startBroker(options: BrokerOptions = {}): Promise<Broker> {
  checkOptions('startBroker', options, ['binary', 'timeoutMs']);
  const { binary, timeoutMs = 60_000 } = options;
  const program = binary ?? (process.env.LANEWAY_BINARY || 'laneway');
  const folder = await mkdtemp(join(tmpdir(), 'laneway-'));
  const logPath = join(folder, 'broker.log');
  const log = await open(logPath, 'w');
  // The developer's own settings must not reach a throwaway broker.
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('LANEWAY_')));
  const flags = ['dev', '--listen', '127.0.0.1:0', '--log-format', 'json', '--data', join(folder, 'data')];
  const child = spawn(program, flags, { env, stdio: ['ignore', log.fd, log.fd] });
  let ended: string | undefined;
  const exit = new Promise<string>((resolve) => {
    child.on('error', (error) =>
      resolve(
        `there is no such executable (${error.message}); put the broker laneway on PATH, or set LANEWAY_BINARY to it`,
      ),
    );
    child.on('exit', (code, signal) => resolve(`it exited with ${code ?? signal}`));
  }).then((reason) => (ended = reason));
  await log.close();

  const cleanUp = (): void => {
    child.kill('SIGKILL');
    rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
  };
  const stop = async (): Promise<void> => {
    const timer = setTimeout(() => child.kill('SIGKILL'), STOP_TIMEOUT_MS);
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
    const url = listeningUrl(await readFile(logPath, 'utf8'));
    if (url && (await isReady(url))) return { url, stop };
    await sleep(25);
  }
  const reason = ended ?? `it was not ready after ${timeoutMs} ms`;
  const tail = (await readFile(logPath, 'utf8')).slice(-LOG_TAIL_CHARS);
  await stop();
  throw new Error(`cannot start ${program}: ${reason}\n${tail}`.trim());
}

function listeningUrl(log: string): string | undefined {
  const line = log.split('\n').find((text) => text.includes('"message":"listening"'));
  const address = /"address":"([\d.:]+)"/.exec(line ?? '')?.[1];
  return address && `http://${address}`;
}

async function isReady(url: string): Promise<boolean> {
  try {
    const { statusCode, body } = await request(`${url}/readyz`, { reset: true, signal: AbortSignal.timeout(5_000) });
    await body.dump();
    return statusCode === 200;
  } catch {
    return false;
  }
}

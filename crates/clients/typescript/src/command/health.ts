/** Tells the thread that serves `--health-port` how the workers are. */

import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { Worker as Thread } from 'node:worker_threads';

import { invalid, textOf } from '../errors.js';
import type { Delivery } from '../message.js';
import type { HealthAddress, Heartbeat } from './health-server.js';
import { logWarning } from './log.js';
import { command } from './registry.js';

const HEARTBEAT_MS = 250;
/** Added to a handler's timeout, so that not every start needs a heartbeat of its own. */
const SLACK_MS = 1_000;

export class Health {
  readonly #thread: Thread;
  readonly #calls = new WeakMap<Delivery<unknown>, { readonly timeoutMs: number; startedAt: number }>();
  /** The event loop may be blocked until then. */
  #stuckAt = Infinity;

  static async listen(address: HealthAddress): Promise<Health> {
    // Preloaded modules must not run again in the thread, and without Yarn's it cannot read this package.
    const program = readFileSync(join(__dirname, 'health-server.js'), 'utf8');
    const thread = new Thread(program, { eval: true, workerData: address, execArgv: [], env: {} });
    await once(thread, 'message').catch((error: unknown) => {
      throw invalid(`cannot listen on --health-port ${address.port}: ${textOf(error)}`);
    });
    return new Health(thread);
  }

  private constructor(thread: Thread) {
    this.#thread = thread;
    thread.on('error', (error) => logWarning(`the health server has failed: ${textOf(error)}`)).unref();
    setInterval(() => this.beat(), HEARTBEAT_MS).unref();
  }

  /** It must come before the handler, which may block at once. */
  noteCall(delivery: Delivery<unknown>, timeoutMs: number): void {
    const startedAt = performance.now();
    this.#calls.set(delivery, { timeoutMs, startedAt });
    if (startedAt + timeoutMs > this.#stuckAt) this.beat(timeoutMs);
  }

  beat(timeoutMs = 0): void {
    const workers = Array.from(command.workers ?? [], (worker) => worker.status());
    const now = performance.now();
    let blockMs = workers.length > 0 ? timeoutMs + SLACK_MS : Infinity;
    for (const { leaseMs, running } of workers) {
      blockMs = Math.max(blockMs, leaseMs);
      for (const delivery of running) {
        const call = this.#calls.get(delivery);
        if (call && delivery.isStarting) call.startedAt = now;
        if (call) blockMs = Math.max(blockMs, call.startedAt + call.timeoutMs + SLACK_MS - now);
      }
    }
    this.#stuckAt = now + blockMs;
    const hung = workers.find(({ isFull, running }) => isFull && running.every(hasTimedOut));
    let notReady: string | undefined;
    if (command.isExiting) notReady = 'stopping';
    else if (workers.length === 0) notReady = 'loading the modules';
    else if (!workers.every(({ isReceiving }) => isReceiving)) notReady = 'waiting for the broker';
    const notLive = hung && `every handler of the queue ${JSON.stringify(hung.queue)} is past its timeout`;
    this.#thread.postMessage({ notReady, notLive, blockMs } satisfies Heartbeat);
  }
}

function hasTimedOut({ signal }: Delivery<unknown>): boolean {
  return (signal.reason as { code?: unknown } | undefined)?.code === 'handler_timeout';
}

/** Decides when `--until-empty` stops the workers. It uses only receives, which every worker's key may make. */

import { TICK_MS } from '../worker/leases.js';
import { command } from './registry.js';

/** Only a long poll proves that a queue is empty. */
const POLL_MS = 1_000;

/** A job may send to another queue, so each queue must be found empty after the last job of all has ended. */
export function whenEmpty(stop: () => void): void {
  command.pollMs = POLL_MS;
  const timer = setInterval(() => {
    const workers = Array.from(command.workers ?? [], (worker) => worker.status());
    const busyAt = Math.max(...workers.map(({ busyAt }) => busyAt));
    if (command.isExiting || !workers.every(({ emptyAt }) => emptyAt > busyAt)) return;
    clearInterval(timer);
    stop();
  }, TICK_MS);
}

/** Timers that run while a test has fake ones. Deadlines are not among them, so a test can still advance to one. */

import timers from 'node:timers';
import promises from 'node:timers/promises';

// They are read once, because node:test replaces the properties of these modules.
const { setImmediate: realImmediate } = timers;
export const { setTimeout: realTimeout, setInterval: realInterval, clearInterval: clearRealInterval } = timers;
export const { setTimeout: sleep, setImmediate: nextTurn } = promises;

/** Instrumentation may wrap the global function too, but then it returns a real handle. */
export function hasFakeTimers(): boolean {
  return setImmediate !== realImmediate && !(setImmediate(() => {}) instanceof realImmediate(() => {}).constructor);
}

/** Calls `run` in the next turn of the event loop, or sooner if a test advances its fake timers. */
export function inNextTurn(run: () => void): void {
  if (setImmediate === realImmediate) return void realImmediate(run);
  let hasRun = false;
  const once = (): void => {
    if (hasRun) return;
    hasRun = true;
    run();
  };
  realImmediate(once);
  setImmediate(once);
}

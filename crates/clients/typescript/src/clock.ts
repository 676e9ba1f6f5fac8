/** Timers that run while a test has fake ones. Deadlines are not among them, so a test can still advance to one. */

import timers from 'node:timers';
import promises from 'node:timers/promises';

// They are read once, because node:test replaces the properties of these modules.
const { setImmediate: realImmediate } = timers;
export const { setTimeout: realTimeout } = timers;
const { setTimeout: loadedSleep, setImmediate: loadedTurn } = promises;

/** A test may load the library under fake timers, which never fire once it has removed them. */
export const intervals: Pick<typeof timers, 'setInterval' | 'clearInterval'> = hasRealIntervals()
  ? { setInterval: timers.setInterval, clearInterval: timers.clearInterval }
  : timers;

function hasRealIntervals(): boolean {
  const handle = timers.setInterval(() => {}, 1_000);
  timers.clearInterval(handle);
  return '_destroyed' in Object(handle);
}

/** If the function has been replaced since the library was loaded, either one may be the fake. */
export function sleep(ms: number): Promise<void> {
  const loaded = loadedSleep(ms);
  return promises.setTimeout === loadedSleep ? loaded : Promise.race([loaded, promises.setTimeout(ms)]);
}

export function nextTurn(): Promise<void> {
  return promises.setImmediate === loadedTurn ? loadedTurn() : Promise.race([loadedTurn(), promises.setImmediate()]);
}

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

/** Warns of a handler that waits for another job's result. */

import { nextTurn } from '../clock.js';
import type { Transport } from '../transport.js';

const FRAMES_MAX = 100;
/** The asynchronous functions that await a job's handler have this in their names. */
const FRAME = /LanewayJob\b/;
const WARNING =
  'a job waits for the result of another, which keeps its handler and its place in a limit, and can deadlock; ' +
  'use job.child or job.children';

/** How many jobs run in this process. */
export const running = { jobs: 0 };

/**
 * The caller must await it. It reads the chain of awaiting functions, because an `AsyncLocalStorage` would slow
 * every promise of the process.
 */
export async function warnInHandler(transport: Transport): Promise<void> {
  if (transport.warned.has(WARNING)) return;
  // The chain is complete only once the callers have returned.
  await nextTurn();
  const limit = Error.stackTraceLimit;
  Reflect.set(Error, 'stackTraceLimit', FRAMES_MAX);
  const { stack } = new Error();
  Reflect.set(Error, 'stackTraceLimit', limit);
  if (FRAME.test(String(stack))) transport.warnOnce(WARNING);
}

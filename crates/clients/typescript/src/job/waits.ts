/** What `job.waitFor`, `job.sleep` and `job.children` do. */

import { type JobError, LanewayError, WaitTimeout, checkInteger, checkOptions, invalid, lacksRoom } from '../errors.js';
import type { NewWait } from '../wire.js';
import { type JobCall, checkCall } from './call.js';
import { failureOf } from './handles.js';
import type { Run } from './run.js';

/** The broker's limit. */
const TIMEOUT_MS_MAX = 366 * 86_400_000;
const NO_ROOM_DELAY_MS = 5_000;

export interface WaitForOptions<D = never> {
  /** It counts from the first run that reached the wait, up to 366 days and rounded up to seconds. The default is no limit. */
  timeoutMs?: number | undefined;
  /** What the wait returns after its timeout, instead of throwing `WaitTimeout`. */
  default?: D;
}

export interface ChildOptions<B extends boolean = boolean> {
  /** A child that has not succeeded gives its `JobError` in place of a result, instead of throwing it. */
  returnErrors?: B;
}

/** What the job of a call gives to its parent. */
export type ChildResult<Call, B extends boolean> =
  (Call extends JobCall<infer R> ? R : never) | (B extends true ? JobError : never);

/** @internal */
export async function waitFor(run: Run, key: string, options: WaitForOptions<unknown> = {}): Promise<unknown> {
  checkOptions('waitFor', options, ['timeoutMs', 'default']);
  const timeout = options.timeoutMs === undefined ? undefined : toTimeout('timeoutMs', options.timeoutMs);
  const wait = { key, kind: 'wake', timeout } as const;
  const { timedOut, value } = await decide(run, wait, () => run.store.outcome(wait));
  if (!timedOut) return value ?? null;
  if ('default' in options) return options.default;
  throw new WaitTimeout(key);
}

/** @internal */
export async function sleep(run: Run, key: string, ms: number): Promise<void> {
  const wait = { key, kind: 'sleep', timeout: toTimeout("a sleep's ms", ms) } as const;
  await decide(run, wait, () => run.store.outcome(wait));
}

/** @internal */
export async function children(
  run: Run,
  key: string,
  given: readonly JobCall[],
  options: ChildOptions = {},
): Promise<unknown[]> {
  checkOptions('children', options, ['returnErrors']);
  if (!Array.isArray(given)) throw invalid('children needs an array of calls');
  const calls = Array.from(given, checkCall);
  const read = async (): ReturnType<Run['store']['children']> =>
    calls.length > 0 ? await run.store.children(key, calls) : [];
  const ended = await decide(run, { key, kind: 'children' }, read);
  if (ended.length !== calls.length) {
    const change = `had ${ended.length} children in an earlier run, and now has ${calls.length}`;
    throw run.fail(`the key ${JSON.stringify(key)} ${change}; keep the list in a memo`);
  }
  return ended.map((child) => {
    if (child.state === 'succeeded') return child.result ?? null;
    if (options.returnErrors) return failureOf(child.id, child);
    throw failureOf(child.id, child);
  });
}

/** Suspends the run if `read` finds no outcome. */
function decide<T>(run: Run, wait: NewWait, read: () => Promise<T | undefined>): Promise<T> {
  return run.call(wait.key, undefined, async (call) => {
    try {
      return (await read()) ?? (await run.suspend(call, wait));
    } catch (error) {
      // The children that would free some room may need this job's handler.
      if (lacksRoom(error)) return await run.retryLater(call, NO_ROOM_DELAY_MS);
      // Another attempt would be refused too, as in a FIFO queue.
      if (!(error instanceof LanewayError) || !['invalid_request', 'payload_too_large'].includes(error.code))
        throw error;
      throw run.fail(`cannot wait for ${JSON.stringify(wait.key)}: ${error.message}`);
    }
  });
}

function toTimeout(name: string, ms: number): number {
  return Math.ceil(checkInteger(name, typeof ms === 'number' ? Math.ceil(ms) : ms, 0, TIMEOUT_MS_MAX) / 1000);
}

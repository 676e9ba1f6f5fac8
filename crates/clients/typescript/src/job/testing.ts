/** Lets a test run a job without a broker. */

import { Codec } from '../codec.js';
import { checkOptions, invalid, printable } from '../errors.js';
import { fromJson } from '../from-json.js';
import { toJson } from '../json.js';
import { lineOf } from '../worker/job-log.js';
import type { JobCall } from './call.js';
import { type Job, type JobContext, encodeProgress, keyedCalls } from './context.js';
import { Memos, type Store } from './memos.js';

/** A test's job does not warn of values that change. */
const QUIET = new Codec(() => undefined);

export interface TestJobFields extends Partial<Omit<Job, 'progress' | 'log' | 'results' | 'add'>> {
  /** What `job.results` returns for each step. */
  results?: Record<string, unknown[]>;
}

export interface TestJob extends Job {
  /** The jobs that the handler has added, by step and key. */
  readonly added: Record<string, Record<string, JobCall>>;
  /** What the handler has given to `log`. */
  readonly logged?: string[];
}

/** These are no members of `TestJob`, to which a program may have added its own. */
type Stored = {
  /** The stored values by key. Give them to `testJob` to skip those calls. */
  readonly memos: Record<string, unknown>;
  /** What the handler has given to `emit`, after JSON. */
  readonly emitted: unknown[];
};

/** The second argument of a job's `run`. */
export function testJob(
  fields: TestJobFields & Pick<JobContext, 'group'> & Partial<Pick<Stored, 'memos'>> = {},
): TestJob & JobContext & Stored {
  checkOptions('testJob', fields, [
    'id',
    'name',
    'queue',
    'group',
    'maxAttempts',
    'attempt',
    'attributes',
    'workflow',
    'step',
    'lastProgress',
    'sleeps',
    'wakeValue',
    'signal',
    'results',
    'memos',
  ]);
  const { results = {}, ...given } = fields;
  const logged: string[] = [];
  const stored: Stored = { memos: { ...fields.memos }, emitted: [] };
  const memos = new Memos(inMemory(stored), QUIET);
  let hasWarned = false;
  const warn = (why: string): void => {
    if (!hasWarned) console.warn(`laneway: a test job ${printable(why)}`);
    hasWarned = true;
  };
  const job: TestJob & JobContext & Stored = {
    id: undefined,
    attempt: 1,
    sleeps: 0,
    attributes: {},
    workflow: undefined,
    step: undefined,
    lastProgress: undefined,
    signal: new AbortController().signal,
    ...given,
    ...stored,
    memo: (key, call, ...args) => memos.memo(key, () => call(...args)) as Promise<never>,
    emit: (value) => memos.emit(value),
    added: {},
    logged,
    log: (text) => void logged.push(lineOf(text)),
    progress(value) {
      // A test job has no client, so it takes what any client would.
      if (encodeProgress(QUIET, value, warn) !== undefined) Object.assign(job, { lastProgress: value });
    },
    results: <R>(step: string) =>
      Object.hasOwn(results, step)
        ? Promise.resolve(results[step] as R[])
        : Promise.reject(invalid(`testJob was given no results for the step ${JSON.stringify(step)}`)),
    async add(step, calls) {
      const known = new Map(Object.entries(job.added[step] ?? {}));
      const before = known.size;
      for (const [key, call] of keyedCalls(calls)) {
        await call.check();
        if (!known.has(key)) known.set(key, call);
      }
      job.added[step] = Object.fromEntries(known);
      return known.size - before;
    },
  };
  return job;
}

function inMemory({ memos, emitted }: Stored): Store {
  const given = new Map(Object.entries(memos).map(([key, value]) => [key, { text: toJson(value), output: [] }]));
  return {
    nextPlace: 0,
    check: () => undefined,
    fail: (error) => error as Error,
    load: () => Promise.resolve(given),
    add(list, text) {
      const { key, value } = fromJson(text) as { key: string; value: unknown };
      if (list === 'memos') memos[key] = value;
      else emitted.push(value);
      return undefined;
    },
  };
}

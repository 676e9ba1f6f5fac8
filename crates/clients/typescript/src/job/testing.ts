/** Lets a test run a job without a broker. */

import { exactCodec } from '../codec.js';
import { checkOptions, invalid, printable } from '../errors.js';
import { lineOf } from '../worker/job-log.js';
import type { JobCall } from './call.js';
import { type Job, type JobContext, encodeProgress, keyedCalls } from './context.js';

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

/** The second argument of a job's `run`. */
export function testJob(fields: TestJobFields & Pick<JobContext, 'group'> = {}): TestJob & JobContext {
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
  ]);
  const { results = {}, ...given } = fields;
  const logged: string[] = [];
  let hasWarned = false;
  const warn = (why: string): void => {
    if (!hasWarned) console.warn(`laneway: a test job ${printable(why)}`);
    hasWarned = true;
  };
  const job: TestJob & JobContext = {
    id: undefined,
    attempt: 1,
    sleeps: 0,
    attributes: {},
    workflow: undefined,
    step: undefined,
    lastProgress: undefined,
    signal: new AbortController().signal,
    ...given,
    added: {},
    logged,
    log: (text) => void logged.push(lineOf(text)),
    progress(value) {
      // A test job has no client, so it takes what any client would.
      if (encodeProgress(exactCodec, value, warn) !== undefined) Object.assign(job, { lastProgress: value });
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

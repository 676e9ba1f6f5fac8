/** Lets a test run a job without a broker. */

import { Codec } from '../codec.js';
import { JobError, WaitTimeout, checkOptions, invalid, printable } from '../errors.js';
import { fromJson } from '../from-json.js';
import { toJson } from '../json.js';
import type { OutputEntry } from '../wire.js';
import { lineOf } from '../worker/job-log.js';
import type { JobCall } from './call.js';
import { type Job, type JobContext, addCharge, encodeProgress, keyedCalls } from './context.js';
import { createDurable, durables } from './durable.js';
import type { ChildEnd, Store } from './store.js';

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
  /**
   * The stored values by key. Give them to `testJob` to skip those calls. They also decide waits, sleeps and children,
   * where a `WaitTimeout` or `JobError` stands for that outcome.
   */
  readonly memos: Record<string, unknown>;
  /** What the handler has given to `emit`, after JSON. */
  readonly emitted: unknown[];
  /** The sum of what the handler has given to `charge`. */
  readonly charged?: number;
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
  const signal = given.signal ?? new AbortController().signal;
  const lone = new Set<string>();
  const durable = createDurable(inMemory(stored, signal, lone), QUIET);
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
    signal,
    ...given,
    ...stored,
    ...durable.members,
    // Its given value is the result itself, which may be an array.
    child: (key, call, options) => (lone.add(key), durable.members.child(key, call, options)),
    charge: (amount) => void Object.assign(job, { charged: addCharge(job.charged, amount) }),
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
  durables.set(job, durable);
  return job;
}

/** `lone` has the keys of single children. */
function inMemory({ memos, emitted }: Stored, signal: AbortSignal, lone: ReadonlySet<string>): Store {
  const given = new Map(Object.entries(memos));
  const texts = new Map([...given].map(([key, value]) => [key, { text: toJson(value ?? null), output: [] }]));
  const output: unknown[] = [];
  return {
    get nextPlace() {
      return output.length;
    },
    takesResets: true,
    signal,
    check: () => undefined,
    fail: (error) => error as Error,
    load: () => Promise.resolve(texts),
    add(list, text) {
      const { key, value, reset, repeat } = fromJson(text) as OutputEntry & { key: string };
      if (list === 'memos') return void (memos[key] = value);
      output.push(value);
      if (reset) emitted.length = 0;
      else if (repeat) for (const each of repeat.flatMap((span) => output.slice(...span))) emitted.push(each);
      else emitted.push(value);
      return undefined;
    },
    outcome({ key }) {
      const value = given.get(key);
      return Promise.resolve(given.has(key) ? { value, timedOut: value instanceof WaitTimeout } : undefined);
    },
    async children(key, calls) {
      for (const call of calls) await call.check();
      if (!given.has(key)) return undefined;
      return (lone.has(key) ? [given.get(key)] : (given.get(key) as unknown[])).map(endOf);
    },
    abandon: () => false,
    finish: () => Promise.resolve(),
  };
}

function endOf(result: unknown): ChildEnd {
  if (!(result instanceof JobError)) return { id: '', state: 'succeeded', result };
  return { id: result.jobId ?? '', state: result.state ?? 'failed', reason: 'deadLettered', error: result.message };
}

/** What a job's handler receives beside its arguments. */

import type { Codec } from '../codec.js';
import { DeadLetter, invalid, textOf } from '../errors.js';
import { toJson } from '../json.js';
import type { Delivery } from '../message.js';
import { sendSplitting } from '../split.js';
import type { Transport } from '../transport.js';
import { attemptLimitOf } from '../worker/fate.js';
import { addLine } from '../worker/job-log.js';
import type { JobResult } from './as-json.js';
import { type JobCall, checkCall } from './call.js';
import { WorkflowHandle } from './handles.js';
import { Memos } from './memos.js';
import { type Declared, withQueues } from './queue.js';
import { RunStore } from './run-store.js';

const BYTES_MAX = { result: 1 << 20, memo: 1 << 20, 'emitted value': 256 << 10, progress: 4 << 10 };
const PAGE_JOBS_MAX = 1_000;
/** Half of the broker's limit, which leaves room for the job that crosses it. */
const PAGE_BYTES = 8 << 20;

/** Jobs by their keys, as an object, a `Map` or other pairs. */
export type KeyedCalls = Readonly<Record<string, JobCall>> | Iterable<readonly [string, JobCall]>;

/** One attempt of a job. */
export interface Job {
  /** The same in every attempt. It is the message's id if the job has no record, and only a `testJob` can lack it. */
  readonly id: string | undefined;
  readonly name?: string;
  readonly queue?: string;
  /** The job's own limit, from its send or its declaration. Without one, the queue's applies. */
  readonly maxAttempts?: number | undefined;
  /** 1 for the first. */
  readonly attempt: number;
  readonly attributes: Readonly<Record<string, string>>;
  /** The id of its workflow. */
  readonly workflow: string | undefined;
  readonly step: string | undefined;
  /** It starts as the last progress of earlier attempts, so a long job can resume from it. */
  readonly lastProgress: unknown;
  /** How often it has thrown `Sleep`. */
  readonly sleeps?: number;
  /** The value that it was woken with, or `undefined` without a wake. It stays until the job sleeps again. */
  readonly wakeValue?: unknown;
  /** Aborts at a timeout or a lost lease, and after a cancel. */
  readonly signal: AbortSignal;
  /**
   * Sets a JSON value of up to 4 KiB. The latest one is sent at most once a second, and when the attempt ends.
   * Any other value is dropped, with one warning for each attempt.
   */
  progress(value: unknown): void;
  /** A handler's job always has it. To call it without `?.`, annotate the job as a `LoggingJob`. */
  log?(text: unknown): void;
  /** The results of the succeeded jobs of a step, in the order in which they were added. `R` is not checked. */
  results<R = unknown>(step: string): Promise<R[]>;
  /** Adds any number of jobs to its own step or a later one, and returns how many had a key that the step lacked. */
  add(step: string, calls: KeyedCalls): Promise<number>;
}

/** A job that has `log`. */
export interface LoggingJob extends Job {
  /** Adds a line of up to 4 KiB to the job's log, which keeps its last 16 KiB. It never throws. */
  log(text: unknown): void;
}

/** What a handler gets. If a program has added a member of the same name to `Job`, that one keeps its type. */
export type JobContext = LoggingJob & Omit<NewerMembers, keyof LoggingJob>;

interface NewerMembers {
  /** The tenant or FIFO group that it was sent with. Pass it on to the jobs that this one sends. */
  readonly group?: string | undefined;
  /**
   * The value that this job has stored under `key`. Without one, it calls `call` and stores its result.
   *
   * A crash between the call and its commit repeats the call, and an error stores nothing. The value passes through
   * JSON, also in the first run, so `undefined` becomes null. A run can use each key once.
   */
  memo<R, Args extends unknown[]>(key: string, call: (...args: Args) => R, ...args: Args): Promise<JobResult<R>>;
  /**
   * Adds up to 256 KiB of JSON to the job's output. It resolves at once, unless 1 MiB is still to be stored. All output
   * is stored before the job's outcome, and a failure to do so fails the attempt, also if nothing awaits this.
   */
  emit(value: unknown): Promise<void>;
}

/** @internal */
export class RunningJob implements JobContext {
  readonly id: string;
  readonly name: string | undefined;
  readonly queue: string;
  readonly group: string | undefined;
  readonly maxAttempts: number | undefined;
  readonly attempt: number;
  readonly attributes: Readonly<Record<string, string>>;
  readonly workflow: string | undefined;
  readonly step: string | undefined;
  readonly sleeps: number;
  readonly wakeValue: unknown;
  lastProgress: unknown;
  readonly #transport: Transport;
  readonly #delivery: Delivery<string>;
  readonly #save: (progress: string) => void;
  readonly #log: ((text: unknown) => void) | undefined;
  #hasDroppedProgress = false;
  /** It stays the same function, so that it can be removed as a listener. */
  #emit: NewerMembers['emit'] | undefined;
  /** Made by the first `memo` or `emit`. */
  #run: { store: RunStore; memos: Memos } | undefined;

  constructor(
    transport: Transport,
    declared: Declared,
    delivery: Delivery<string>,
    save: (progress: string) => void,
    log?: (text: unknown) => void,
  ) {
    this.id = delivery.job?.id ?? delivery.id;
    this.name = delivery.attributes.job;
    this.queue = delivery.queue;
    this.group = delivery.lane;
    this.maxAttempts = maxAttemptsOf(declared, delivery);
    this.attempt = delivery.attempt;
    this.attributes = delivery.attributes;
    this.workflow = delivery.job?.workflow ?? undefined;
    this.step = delivery.job?.step ?? undefined;
    this.lastProgress = delivery.job?.progress ?? undefined;
    this.sleeps = delivery.job?.sleeps ?? 0;
    this.wakeValue = delivery.job?.woken ? (delivery.job.signal ?? null) : undefined;
    this.#transport = transport;
    this.#delivery = delivery;
    this.#save = save;
    this.#log = log;
  }

  get signal(): AbortSignal {
    return this.#delivery.signal;
  }

  progress(value: unknown): void {
    const text = encodeProgress(this.#transport.codec, value, (why) => {
      if (!this.#hasDroppedProgress) this.#transport.warn(`queue ${JSON.stringify(this.queue)}: job ${this.id} ${why}`);
      this.#hasDroppedProgress = true;
    });
    if (text === undefined) return;
    this.lastProgress = value;
    if (this.#delivery.job) this.#save(text);
  }

  log(text: unknown): void {
    if (this.#log) this.#log(text);
    else addLine(this.#delivery, text);
  }

  // These are bound, so that a handler can pass them on. As fields, they would keep a job from being cloned.
  get memo(): NewerMembers['memo'] {
    return (key, call, ...args) => this.#memos().memo(key, () => call(...args)) as Promise<never>;
  }

  set memo(value: NewerMembers['memo']) {
    setOwn(this, 'memo', value);
  }

  get emit(): NewerMembers['emit'] {
    return (this.#emit ??= (value) => this.#memos().emit(value));
  }

  set emit(value: NewerMembers['emit']) {
    setOwn(this, 'emit', value);
  }

  /** Waits for the job's output, if it has any. It is static, so that a handler does not see it. */
  static finish(job: Job): Promise<void> | undefined {
    return #run in job ? job.#run?.store.finish() : undefined;
  }

  async results<R>(step: string): Promise<R[]> {
    return await new WorkflowHandle(this.#transport, this.#workflowId()).results<R>(step);
  }

  async add(step: string, calls: KeyedCalls): Promise<number> {
    const parameter = [this.#workflowId(), step];
    let [added, bytes] = [0, 0];
    let page: { call: JobCall; json: string }[] = [];
    const flush = async (): Promise<void> => {
      const jobs = await sendSplitting(page, (part) => {
        const body = `{"receipt":${JSON.stringify(this.#delivery.receipt)},"jobs":[${part.map(({ json }) => json).join()}]}`;
        return withQueues(
          part.map(({ call }) => call.queue),
          async () =>
            (await this.#transport.call('POST /v1/workflows/{id}/steps/{step}/jobs', { parameter, body })).jobs,
        );
      });
      added += jobs.filter(({ duplicate }) => !duplicate).length;
      [page, bytes] = [[], 0];
    };
    for (const [key, call] of keyedCalls(calls)) {
      const json = toJson(await call.encode(key));
      page.push({ call, json });
      bytes += Buffer.byteLength(json);
      if (page.length === PAGE_JOBS_MAX || bytes >= PAGE_BYTES) await flush();
    }
    if (page.length > 0) await flush();
    return added;
  }

  #memos(): Memos {
    if (this.#run) return this.#run.memos;
    const store = new RunStore(this.#transport, this.#delivery);
    this.#run = { store, memos: new Memos(store, this.#transport.codec) };
    return this.#run.memos;
  }

  #workflowId(): string {
    if (this.workflow === undefined) throw invalid('this job is not part of a workflow');
    return this.workflow;
  }
}

/** A program may keep its own value under the name of a newer member. */
function setOwn(job: object, name: string, value: unknown): void {
  Object.defineProperty(job, name, { value, writable: true, enumerable: true, configurable: true });
}

/** @internal */
export function maxAttemptsOf({ retries }: Declared, { job }: Delivery<string>): number | undefined {
  return attemptLimitOf(retries.maxAttempts, job);
}

/** @internal */
export function* keyedCalls(calls: KeyedCalls): Generator<[string, JobCall]> {
  for (const pair of Symbol.iterator in calls ? calls : Object.entries(calls)) {
    if (!Array.isArray(pair)) throw invalid('each added job needs a key, as in { [key]: job.call(args) }');
    yield [String(pair[0]), checkCall(pair[1])];
  }
}

/**
 * Progress never fails a job, so a value that the broker cannot take is dropped.
 * @internal
 */
export function encodeProgress(codec: Codec, value: unknown, warn: (text: string) => void): string | undefined {
  try {
    return encodeValue(codec, 'progress', value);
  } catch (error) {
    warn(`runs on without its latest progress: ${textOf(error)}`);
    return undefined;
  }
}

/**
 * A retry would produce the same value, so one that the broker cannot take dead-letters the job.
 * @internal
 */
export function encodeValue(codec: Codec, what: keyof typeof BYTES_MAX, value: unknown): string | undefined {
  if (value === undefined || value === null) return undefined;
  let text: string;
  try {
    text = codec.encode(value);
  } catch (error) {
    throw new DeadLetter(`the ${what} is not JSON: ${textOf(error)}`);
  }
  const bytes = Buffer.byteLength(text);
  if (bytes <= BYTES_MAX[what]) return text;
  throw new DeadLetter(`payload_too_large: the ${what} has ${bytes} bytes, and the limit is ${BYTES_MAX[what]}`);
}

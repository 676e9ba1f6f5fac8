/** What a job's handler receives beside its arguments. */

import type { Codec } from '../codec.js';
import { DeadLetter, checkInteger, invalid, textOf } from '../errors.js';
import type { Delivery } from '../message.js';
import type { Transport } from '../transport.js';
import { attemptLimitOf } from '../worker/fate.js';
import { addLine } from '../worker/job-log.js';
import { type JobCall, checkCall, sendInPages } from './call.js';
import { DURABLE_MEMBERS, type Durable, type DurableMembers, createDurable, durables } from './durable.js';
import { WorkflowHandle } from './handles.js';
import type { Declared } from './queue.js';
import { RunStore } from './run-store.js';

const BYTES_MAX = { result: 1 << 20, memo: 1 << 20, 'emitted value': 256 << 10, progress: 4 << 10 };
const CHARGE_MAX = 1_000_000_000;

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

interface NewerMembers extends DurableMembers {
  /** The tenant or FIFO group that it was sent with. Pass it on to the jobs that this one sends. */
  readonly group?: string | undefined;
  /**
   * Says what this run has really cost, such as the tokens that a model reports. The amounts of a run add up, and
   * replace the job's `cost` in the rates when the run ends.
   */
  charge(amount: number): void;
}

/**
 * Where a job's handler reports to. A child process passes all of it on to its parent.
 * @internal
 */
export interface Reporter {
  progress(json: string): void;
  log?(text: unknown): void;
  charge?(amount: number): void;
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
  declare memo: DurableMembers['memo'];
  declare emit: DurableMembers['emit'];
  declare waitFor: DurableMembers['waitFor'];
  declare sleep: DurableMembers['sleep'];
  declare child: DurableMembers['child'];
  declare children: DurableMembers['children'];
  readonly #transport: Transport;
  readonly #delivery: Delivery<string>;
  readonly #reporter: Reporter;
  #hasDroppedProgress = false;

  // Every method is bound, so that a handler can destructure its job. As fields, they would keep it from being cloned.
  static {
    for (const name of DURABLE_MEMBERS) defineMember(this, name, (job) => job.#durable().members[name]);
    for (const name of ['progress', 'log', 'charge', 'results', 'add'] as const) {
      const method = Reflect.get(this.prototype, name) as (...args: unknown[]) => unknown;
      defineMember(this, name, (job) => method.bind(job));
    }
  }

  constructor(transport: Transport, declared: Declared, delivery: Delivery<string>, reporter: Reporter) {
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
    this.#reporter = reporter;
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
    if (this.#delivery.job) this.#reporter.progress(text);
  }

  log(text: unknown): void {
    if (this.#reporter.log) this.#reporter.log(text);
    else addLine(this.#delivery, text);
  }

  charge(amount: number): void {
    const total = addCharge(this.#delivery.charge, amount);
    if (!this.#delivery.takesCosts) return this.#transport.warnOnce('job.charge is ignored below feature level 10');
    this.#delivery.charge = total;
    this.#reporter.charge?.(total);
  }

  async results<R>(step: string): Promise<R[]> {
    return await new WorkflowHandle(this.#transport, this.#workflowId()).results<R>(step);
  }

  async add(step: string, calls: KeyedCalls): Promise<number> {
    const parameter = [this.#workflowId(), step];
    const jobs = await sendInPages(keyedCalls(calls), async (json) => {
      const body = `{"receipt":${JSON.stringify(this.#delivery.receipt)},"jobs":${json}}`;
      return (await this.#transport.call('POST /v1/workflows/{id}/steps/{step}/jobs', { parameter, body })).jobs;
    });
    return jobs.filter(({ duplicate }) => !duplicate).length;
  }

  #durable(): Durable {
    const durable =
      durables.get(this) ?? createDurable(new RunStore(this.#transport, this.#delivery), this.#transport.codec);
    durables.set(this, durable);
    return durable;
  }

  #workflowId(): string {
    if (this.workflow === undefined) throw invalid('this job is not part of a workflow');
    return this.workflow;
  }
}

/** A program may keep its own value under such a name. */
function defineMember({ prototype }: typeof RunningJob, name: string, get: (job: RunningJob) => unknown): void {
  Object.defineProperty(prototype, name, {
    configurable: true,
    get(this: RunningJob) {
      return get(this);
    },
    set(this: RunningJob, value: unknown) {
      Object.defineProperty(this, name, { value, writable: true, enumerable: true, configurable: true });
    },
  });
}

/** @internal */
export function addCharge(total: number | undefined, amount: number): number {
  return Math.min((total ?? 0) + checkInteger("a charge's amount", amount, 0, CHARGE_MAX), CHARGE_MAX);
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
export function encodeValue(
  codec: Pick<Codec, 'encode'>,
  what: keyof typeof BYTES_MAX,
  value: unknown,
): string | undefined {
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

/** A named job with its handler. */

import { AsyncResource } from 'node:async_hooks';

import {
  DeadLetter,
  Postpone,
  RetryAfter,
  Sleep,
  checkInteger,
  checkName,
  checkOptions,
  invalid,
  textOf,
} from '../errors.js';
import { fromJson } from '../from-json.js';
import { Delivery } from '../message.js';
import { around } from '../middleware.js';
import { checkHandler } from '../queue.js';
import { type RetryOptions, encodeRetries } from '../retries.js';
import { checkOnTimeout } from '../worker/calls.js';
import { insteadOf } from '../worker/details.js';
import { running } from './blocking.js';
import { type Job, type JobContext, encodeValue } from './context.js';
import { durables } from './durable.js';
import { describeIssues } from './issues.js';
import type { Attempt, JobQueue } from './queue.js';
import { DECLARE_OPTIONS, JobSender, type Send, type StandardSchema } from './sender.js';
import { startHandler } from './starts.js';
import { testJob } from './testing.js';

const HANDLER_OPTIONS = [
  'retryOn',
  'giveUpOn',
  'timeoutMs',
  'onTimeout',
  'cron',
  'everyMs',
  'timeZone',
  'uniqueKey',
] as const;

type ErrorClass = abstract new (...args: never) => unknown;

export interface JobOptions extends RetryOptions {
  /** Checks the JSON of the arguments at the sender and at the worker. The handler gets its output, and an error has its issues as `cause`. */
  schema?: StandardSchema | undefined;
  /** An error of any other class dead-letters the job at once. Timeouts, crashes and `RetryAfter` are still retried. */
  retryOn?: readonly ErrorClass[];
  /** An error of one of these classes dead-letters the job at once, even if `retryOn` has it. */
  giveUpOn?: readonly ErrorClass[];
  /** Overrides the worker's `timeoutMs`. */
  timeoutMs?: number;
  /** Overrides the worker's `onTimeout`. */
  onTimeout?: 'retry' | 'wait';
  /** A worker that starts puts the schedule `<queue>.<job>`. Its runs get `{}` as arguments. */
  cron?: string;
  /** The time between runs, instead of `cron`. */
  everyMs?: number;
  /** The IANA time zone of `cron`. The default is `UTC`. */
  timeZone?: string;
  /** The unique key of the scheduled runs, so that they do not overlap. Without it, the schedule keeps the one that it has. */
  uniqueKey?: string;
}

/** What a queue's `job` returns. `Args` is the type of its arguments, and `R` that of its result. */
export class JobDefinition<Args = unknown, R = unknown> extends JobSender<Args, R> {
  readonly #queue: JobQueue;
  readonly #handler: (args: unknown, job: JobContext) => unknown;
  readonly #options: JobOptions;

  /** @internal */
  constructor(
    queue: JobQueue,
    send: Send,
    name: string,
    handler: (args: unknown, job: JobContext) => unknown,
    options: JobOptions,
  ) {
    checkHandler(handler);
    checkJobOptions(options);
    super(queue, send, name, options);
    this.#queue = queue;
    this.#handler = handler;
    this.#options = { ...options };
    const { timeoutMs, cron, everyMs, timeZone, uniqueKey } = options;
    queue.declare(name, {
      retries: encodeRetries(options),
      timeoutMs,
      onTimeout: checkOnTimeout(options.onTimeout),
      schedule: (cron ?? everyMs) === undefined ? undefined : { cron, everyMs, timeZone, uniqueKey },
      execute: (attempt, job) => this.#executeLanewayJob(attempt, job),
    });
  }

  /** Runs the handler here, without a broker. Its arguments and result pass through JSON and the checks of a worker. */
  async run(args: Args, job: Job = testJob()): Promise<R> {
    const data = fromJson(this.encodeArgs(args));
    return fromJson((await this.#executeLanewayJob({ data }, job)) ?? 'null') as R;
  }

  /** `warnInHandler` looks for the end of its name. */
  async #executeLanewayJob(attempt: Attempt, job: Job): Promise<string | undefined> {
    const { name: queue, context } = this.#queue;
    const { data } = attempt;
    const operation = { kind: 'job', queue, name: this.name, data, attributes: job.attributes, job } as const;
    let hasReturned = false;
    running.jobs++;
    try {
      const { middleware } = context;
      const handleLanewayJob = async (): Promise<unknown> => await this.#handle(attempt, data, job);
      const result = await abandonable(
        attempt,
        middleware.length > 0
          ? around(middleware, operation, handleLanewayJob).then((last) => last?.value)
          : this.#handle(attempt, data, job),
      );
      const text = encodeValue(context.transport.codec, 'result', result);
      hasReturned = true;
      return text;
    } catch (error) {
      throw this.#givesUpOn(error) ? insteadOf(error, new DeadLetter(textOf(error), { cause: error })) : error;
    } finally {
      running.jobs--;
      const run = durables.get(job)?.run;
      // A handler may pass its job to another's `run`, and then go on.
      if (run && attempt instanceof Delivery) await run.finish(hasReturned);
      else run?.checkOutcome(false);
    }
  }

  /** It makes no promise of its own, because each is costly under `AsyncLocalStorage`. */
  #handle(attempt: Attempt, body: unknown, job: Job): unknown {
    attempt.scope = new AsyncResource('LanewayHandler');
    if (body === undefined) throw new DeadLetter('invalid arguments: the body is not JSON');
    const { schema } = this.#options;
    if (!schema) return this.#start(attempt, body, job);
    return Promise.resolve(schema['~standard'].validate(body)).then((checked) => {
      if (checked.issues) throw new DeadLetter(describeIssues(checked.issues, body), { cause: checked.issues });
      return this.#start(attempt, checked.value, job);
    });
  }

  #start(attempt: Attempt, args: unknown, job: Job): unknown {
    const handler = this.#handler;
    // Only a job that a test has written by hand lacks the newer members.
    const handle = (): unknown => handler(args, job as JobContext);
    return attempt instanceof Delivery ? startHandler(attempt, handle) : handle();
  }

  #givesUpOn(error: unknown): boolean {
    const { retryOn, giveUpOn = [] } = this.#options;
    const isOneOf = (classes: readonly ErrorClass[]): boolean => classes.some((type) => error instanceof type);
    if (isOneOf([RetryAfter, Postpone, Sleep, DeadLetter])) return false;
    return isOneOf(giveUpOn) || (retryOn !== undefined && !isOneOf(retryOn));
  }
}

/** Lets a suspended run end although its handler does not. The worker command has its own promise for that. */
function abandonable(attempt: Attempt, result: unknown): unknown {
  if (attempt.abandon || !(result instanceof Promise)) return result;
  return new Promise((resolve, reject) => {
    attempt.abandon = reject;
    result.then(resolve, reject);
  });
}

function checkJobOptions(options: JobOptions): void {
  checkOptions('a job', options, [...DECLARE_OPTIONS, ...HANDLER_OPTIONS]);
  const { timeoutMs, cron, everyMs, timeZone, uniqueKey } = options;
  if (timeoutMs !== undefined) checkInteger('timeoutMs', timeoutMs, 1, 2 ** 31 - 1);
  if (cron !== undefined && everyMs !== undefined) throw invalid('a job takes cron or everyMs, not both');
  if (timeZone !== undefined && cron === undefined) throw invalid('timeZone needs cron');
  if (uniqueKey !== undefined && checkName('uniqueKey', uniqueKey) && (cron ?? everyMs) === undefined)
    throw invalid("a declaration's uniqueKey needs cron or everyMs; otherwise pass it to send");
  for (const name of ['retryOn', 'giveUpOn'] as const) {
    const classes: unknown = options[name] ?? [];
    // An arrow function has no prototype, so `instanceof` would throw.
    if (!Array.isArray(classes) || !classes.every((type) => typeof type === 'function' && 'prototype' in type))
      throw invalid(`${name} must be an array of error classes`);
  }
}

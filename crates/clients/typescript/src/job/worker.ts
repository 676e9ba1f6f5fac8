/** A worker that runs the declared jobs of a queue. */

import {
  AuthError,
  DeadLetter,
  LanewayError,
  Postpone,
  checkInteger,
  checkOptions,
  invalid,
  textOf,
} from '../errors.js';
import { toJson } from '../json.js';
import type { Delivery, Message } from '../message.js';
import { WORK_OPTIONS, type WorkOptions, createWorker, toSeconds } from '../queue.js';
import type { ScheduleSpec } from '../wire.js';
import { type Observer, type Worker, withTimeout } from '../worker.js';
import { detailsOf, withDetails } from '../worker/details.js';
import { MessageSource } from '../worker/message-source.js';
import type { Receive, Received } from '../worker/source.js';
import { RunningJob } from './context.js';
import { type Declared, type JobQueue, isMissingQueue } from './queue.js';

/** Runs one attempt within the timeout, and returns the JSON text of its result. */
export type Executor = (
  job: Declared,
  delivery: Delivery<string>,
  timeoutMs: number | undefined,
) => Promise<string | undefined>;

export function createJobWorker(
  queue: JobQueue,
  options: WorkOptions,
  { execute = inThisProcess(queue), observe }: { execute?: Executor; observe?: Observer } = {},
): Worker {
  checkOptions("a message queue's worker", options, WORK_OPTIONS);
  if (queue.jobs.size === 0) throw invalid(`the queue ${JSON.stringify(queue.name)} has no jobs; declare them first`);
  const { timeoutMs, ...others } = options;
  if (timeoutMs !== undefined) checkInteger('timeoutMs', timeoutMs, 1, 2 ** 31 - 1);
  const handle = async (message: Message): Promise<void> => {
    const delivery = message as Delivery<string>;
    const job = findJob(queue, delivery);
    try {
      const result = await execute(job, delivery, job.timeoutMs ?? timeoutMs);
      // A handler that returns because its signal has aborted has not done its work.
      delivery.throwIfCancelled();
      if (delivery.job) delivery.result = result;
    } catch (error) {
      if (!queue.canDeadLetter) {
        // The broker would deliver a dead letter again at once.
        throw error instanceof DeadLetter ? withDetails(new Error(textOf(error)), detailsOf(error)) : error;
      }
      if (error instanceof Postpone || delivery.attempt < (job.maxAttempts ?? Infinity)) throw error;
      throw withDetails(new DeadLetter(textOf(error)), detailsOf(error));
    }
  };
  const source = (leaseSeconds: number, concurrency: number): JobSource =>
    new JobSource(queue, leaseSeconds, concurrency);
  return createWorker(queue.context, source, handle, others, observe);
}

/** An unknown name only fails the attempt, so that a newer worker can take the job. */
export function findJob(queue: JobQueue, { attributes }: Message): Declared {
  const job = queue.jobs.get(attributes.job ?? '');
  if (job) return job;
  throw new LanewayError(`unknown job ${JSON.stringify(attributes.job ?? '')}`, { code: 'unknown_job' });
}

function inThisProcess({ context }: JobQueue): Executor {
  return (job, delivery, timeoutMs) => {
    const running = new RunningJob(context.transport, delivery, (progress) => (delivery.progress = progress));
    const result = job.execute(delivery.data, running);
    return timeoutMs === undefined ? result : (withTimeout(result, delivery, timeoutMs) as typeof result);
  };
}

/** Prepares the queue as part of the first receive, so that a worker waits for a broker that is down, and can stop meanwhile. */
class JobSource extends MessageSource {
  readonly #queue: JobQueue;
  #isPrepared = false;

  constructor(queue: JobQueue, leaseSeconds: number, concurrency: number) {
    super(queue.context.transport, queue.name, leaseSeconds, concurrency);
    this.#queue = queue;
  }

  override async receive(receive: Receive<string>): Promise<Received<string>> {
    if (!this.#isPrepared) await this.#prepare();
    return super.receive(receive);
  }

  async #prepare(): Promise<void> {
    const { context, jobs } = this.#queue;
    const limit = await this.#attemptLimit();
    if (!this.#queue.canDeadLetter)
      context.warn(`the queue ${JSON.stringify(this.queue)} has no dead-letter queue, so failing jobs keep retrying`);
    for (const [name, { maxAttempts = 0, schedule }] of jobs) {
      if (limit !== undefined && maxAttempts > limit)
        context.warn(
          `job ${JSON.stringify(name)} gets only the ${limit} attempts of its queue; raise the queue's maxReceives`,
        );
      if (!schedule) continue;
      const { everyMs, ...times } = schedule;
      const message = { body: '{}', attributes: { job: name } };
      const body = toJson({
        queue: this.queue,
        ...times,
        every: toSeconds('everyMs', everyMs),
        message,
      } satisfies ScheduleSpec);
      const request = { parameter: `${this.queue}.${name}`, query: { keepPaused: true }, body };
      await context.transport.request('PUT /v1/schedules/{name}', request).catch((error: LanewayError) => {
        error.message = `cannot put the schedule of job ${JSON.stringify(name)}: ${error.message}`;
        throw error;
      });
    }
    this.#isPrepared = true;
  }

  /** Creates the queue if it is missing. */
  async #attemptLimit(): Promise<number | undefined> {
    try {
      const { redrive } = await this.#queue.context.transport.request('GET /v1/queues/{id}', { parameter: this.queue });
      this.#queue.canDeadLetter = Boolean(redrive);
      return redrive?.maxReceiveCount;
    } catch (error) {
      // A worker's key may have the permission to receive, and not the one to read settings.
      if (error instanceof AuthError && error.status === 403) return undefined;
      if (!isMissingQueue(error)) throw error;
      await this.#queue.createIfMissing();
      return this.#attemptLimit();
    }
  }
}

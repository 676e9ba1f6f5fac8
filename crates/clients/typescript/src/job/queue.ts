/** The jobs that are declared for one message queue, and its creation when it is missing. */

import { command } from '../command/registry.js';
import { AuthError, LanewayError, invalid } from '../errors.js';
import type { Delivery } from '../message.js';
import type { Context } from '../queue.js';
import type { Retries } from '../retries.js';
import type { ScheduleSettings } from '../schedule.js';
import { testMode } from '../testing/switches.js';
import type { QueueRequest } from '../wire.js';
import type { Job } from './context.js';
import { createDeadLetterQueue, createWithDefaults } from './defaults.js';

/** How long a job's record lasts by default. */
export const KEEP_MS = 24 * 3_600_000;

/** @internal */
export type Attempt = Partial<Pick<Delivery<string>, 'data' | 'scope' | 'abandon'>>;

/**
 * What a worker needs of a declared job.
 * @internal
 */
export interface Declared {
  readonly retries: Retries;
  readonly timeoutMs: number | undefined;
  readonly onTimeout: 'retry' | 'wait' | undefined;
  readonly schedule: Pick<ScheduleSettings, 'cron' | 'everyMs' | 'timeZone' | 'uniqueKey'> | undefined;
  /** Returns the result as JSON text, if there is one. */
  execute(attempt: Attempt, job: Job): Promise<string | undefined>;
}

/** @internal */
export class JobQueue {
  readonly context: Context;
  readonly name: string;
  readonly jobs = new Map<string, Declared>();
  /** The names of the jobs that other services run. */
  readonly foreign = new Set<string>();
  /** False once a worker has seen that it has no dead-letter queue. */
  canDeadLetter = true;
  /** True once a worker has seen that it limits its messages in flight. */
  limitsInFlight = false;
  /** True while a worker sees the retry policy that the library gives a queue of jobs. */
  hasDefaultRetry = false;
  #creating: Promise<void> | undefined;

  constructor(context: Context, name: string) {
    this.context = context;
    this.name = name;
  }

  declare(name: string, job: Declared): void {
    if (this.jobs.has(name) && !this.context.replacesJobs) {
      const remedy = 'if its module is evaluated again, create the client with { replaceJobs: true }';
      throw invalid(`the queue ${JSON.stringify(this.name)} has a job ${JSON.stringify(name)} already; ${remedy}`);
    }
    this.jobs.set(name, job);
    command.queues?.add(this);
  }

  declareForeign(name: string): void {
    this.foreign.add(name);
    command.queues?.add(this);
  }

  /** Leaves an existing queue as it is. Concurrent callers share the requests. */
  createIfMissing(notFound?: unknown): Promise<void> {
    return (this.#creating ??= this.#create(notFound).finally(() => (this.#creating = undefined)));
  }

  /** Creates the queue if it has jobs and a request has missed it. Returns whether it has. */
  async createAfter(error: unknown): Promise<boolean> {
    if (!isMissingQueue(error) || this.jobs.size + this.foreign.size === 0) return false;
    await this.createIfMissing(error);
    return true;
  }

  async #create(notFound: unknown): Promise<void> {
    try {
      await this.context.transport.call('GET /v1/queues/{id}', { parameter: this.name });
    } catch (error) {
      // The broker's 404 says how to create the queue, which this key cannot do.
      if (isForbidden(error) && notFound instanceof Error)
        (error as Error).message = `${notFound.message} (${(error as Error).message})`;
      if (!isMissingQueue(error)) throw error;
      const create = (name: string, settings: QueueRequest): Promise<void> => this.#post({ name, ...settings });
      await createWithDefaults(create, this.name, await createDeadLetterQueue(create, this.name));
    }
  }

  async #post(settings: QueueRequest): Promise<void> {
    try {
      await this.context.transport.call('POST /v1/queues', { body: { type: 'standard', ...settings } });
    } catch (error) {
      if (!(error instanceof LanewayError)) throw error;
      if (error.code === 'queue_exists') return;
      error.message = `cannot create the missing queue ${JSON.stringify(settings.name)}: ${error.message}`;
      throw error;
    }
  }
}

/**
 * Makes a request, and makes it again after creating those of its queues that are missing.
 * @internal
 */
export async function withQueues<T>(queues: readonly JobQueue[], request: () => Promise<T>): Promise<T> {
  testMode.standIn?.register(queues);
  try {
    return await request();
  } catch (error) {
    if (!isMissingQueue(error)) throw error;
    await Promise.all([...new Set(queues)].map((queue) => queue.createIfMissing(error)));
    return request();
  }
}

/** @internal */
export function isForbidden(error: unknown): boolean {
  return error instanceof AuthError && error.status === 403;
}

/** @internal */
export function isMissingQueue(error: unknown): boolean {
  // A proxy may have replaced the body.
  return error instanceof LanewayError && ['queue_not_found', 'http_404'].includes(error.code);
}

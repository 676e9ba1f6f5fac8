/** Reads, awaits and cancels jobs and workflows by their ids. */

import { randomUUID } from 'node:crypto';
import { types } from 'node:util';

import { sleep } from '../clock.js';
import { JobError, LanewayError, checkInteger, checkName, checkOptions, invalid } from '../errors.js';
import { testMode } from '../testing/switches.js';
import type { Transport } from '../transport.js';
import type * as wire from '../wire.js';
import { running, warnInHandler } from './blocking.js';
import { type FollowOptions, type JobEvent, follow } from './follow.js';
import { Statuses } from './statuses.js';
import type { ChildEnd } from './store.js';

const PAGE_SIZE = 100;
const PENDING_POLL_MS = 250;
/** The broker keeps this much of a job's name. */
const NAME_BYTES_MAX = 128;

/** Its times are in RFC 3339. */
export type JobStatus<R = unknown> = Omit<wire.Job, 'result'> & { result: R | null };

/** Its times are in RFC 3339. */
export type WorkflowStatus = wire.Workflow;

export interface WaitOptions {
  /** After this time the call throws an error with the code `wait_timeout`, and cancels nothing. The default is no limit. */
  timeoutMs?: number;
}

export interface JobFilter {
  queue?: string;
  name?: string;
  state?: wire.JobState;
  /** The earliest end, or the earliest send of a job that has not ended. */
  since?: Date;
}

/** A job that was sent. */
export class JobHandle<R = unknown> {
  readonly id: string;
  /** Whether the send found the job there already. */
  readonly duplicate: boolean;
  readonly #transport: Transport;
  #isPending = false;

  /** @internal */
  constructor(transport: Transport, id: string, duplicate = false) {
    this.id = checkName("a job's id", id);
    this.duplicate = duplicate;
    this.#transport = transport;
  }

  /**
   * For a job that a commit or the outbox relay has yet to send.
   * @internal
   */
  static pending<R>(transport: Transport, id: string): JobHandle<R> {
    const handle = new JobHandle<R>(transport, id);
    handle.#isPending = true;
    return handle;
  }

  /** It throws `NotFoundError` once the job's record has expired. */
  status(): Promise<JobStatus<R>> {
    return Statuses.of(this.#transport).read('GET /v1/jobs/{id}', this.id) as Promise<JobStatus<R>>;
  }

  /** Waits for the job's end, and throws `JobError` unless it succeeded. A handler that returned nothing gives null. */
  async result(options: WaitOptions = {}): Promise<R> {
    if (running.jobs > 0) await warnInHandler(this.#transport);
    return resultOf(this.id, await this.#wait(options)) as R;
  }

  /**
   * Yields the job's events from its beginning, or `after` one of them, until its `end`. It goes on through a failover
   * without a gap or a repeat. Each follower holds a connection.
   */
  async *follow(options: FollowOptions = {}): AsyncGenerator<JobEvent<R>> {
    if (this.#isPending && !testMode.standIn) await this.#wait({}, () => this.status());
    yield* follow(this.#transport, this.id, options) as AsyncGenerator<JobEvent<R>>;
  }

  /** Removes the job's message, also while it runs, and cancels its descendants. Returns false if the job has succeeded. */
  async cancel(): Promise<boolean> {
    const request = { parameter: this.id, body: '{}' };
    const isCancelled = await unlessEnded(this.#transport.call('POST /v1/jobs/{id}/cancel', request));
    if (testMode.standIn) await testMode.standIn.resume(this.id);
    return isCancelled;
  }

  /**
   * Gives up to 64 KiB of JSON to the job's `waitFor` with this name, also before the job reaches it. Returns false if
   * that changed nothing, because the name has a value, its wait has timed out, or the job has ended.
   */
  wake(value: unknown, options: { name: string }): Promise<boolean>;
  /**
   * Ends the job's `Sleep`, or else its next one, and gives it up to 4 KiB of JSON as `job.wakeValue`. This form throws
   * an error with the code `job_ended` if the job has ended.
   */
  wake(value?: unknown): Promise<void>;
  async wake(value: unknown = null, options?: { name: string }): Promise<boolean | void> {
    if (options !== undefined) checkOptions('wake', options, ['name']);
    const name = options ? `,"name":${JSON.stringify(checkName("a wait's name", options.name))}` : '';
    const body = `{"signal":${this.#transport.codec.encode(value)}${name}}`;
    const headers = { 'idempotency-key': randomUUID() };
    try {
      await this.#transport.call('POST /v1/jobs/{id}/wake', { parameter: this.id, body, headers });
    } catch (error) {
      const tooLate = ['already_woken', 'wait_timed_out', 'job_ended'];
      if (options && error instanceof LanewayError && tooLate.includes(error.code)) return false;
      throw error;
    }
    if (testMode.standIn) await testMode.standIn.resume(this.id);
    return options && true;
  }

  /** A pending job has the delivery timeout to appear. */
  async #wait(
    options: WaitOptions,
    read = (left: WaitOptions): Promise<wire.Job> => poll(this.#transport, 'GET /v1/jobs/{id}', this.id, left),
  ): Promise<wire.Job> {
    const startedAt = performance.now();
    for (let left = options; ;) {
      try {
        return await read(left);
      } catch (error) {
        if (!this.#isPending || !(error instanceof LanewayError) || !['job_not_found', 'http_404'].includes(error.code))
          throw error;
        const elapsedMs = performance.now() - startedAt;
        const leftMs = (options.timeoutMs ?? Infinity) - elapsedMs;
        const text = `job ${this.id} has not arrived; has its transaction committed, and does the outbox relay run?`;
        if (leftMs <= 0) throw new LanewayError(text, { code: 'wait_timeout', retryable: true });
        if (elapsedMs >= this.#transport.deliveryTimeoutMs) throw Object.assign(error, { message: text });
        const pauseMs = Math.min(PENDING_POLL_MS, leftMs);
        await sleep(pauseMs);
        if (leftMs < Infinity) left = { timeoutMs: Math.ceil(leftMs - pauseMs) };
      }
    }
  }
}

/** A workflow that was started. */
export class WorkflowHandle {
  readonly id: string;
  /** Whether `start` found the workflow there already. */
  readonly duplicate: boolean;
  readonly #transport: Transport;

  /** @internal */
  constructor(transport: Transport, id: string, duplicate = false) {
    this.id = checkName("a workflow's id", id);
    this.duplicate = duplicate;
    this.#transport = transport;
  }

  status(): Promise<WorkflowStatus> {
    return Statuses.of(this.#transport).read('GET /v1/workflows/{id}', this.id);
  }

  /** Waits until it no longer runs. It also returns for one that has failed or is parked, so check the `state`. */
  wait(options: WaitOptions = {}): Promise<WorkflowStatus> {
    return poll(this.#transport, 'GET /v1/workflows/{id}', this.id, options);
  }

  /** Cancels every job that has not ended. Returns false if the workflow has succeeded. */
  cancel(): Promise<boolean> {
    return unlessEnded(this.#transport.call('POST /v1/workflows/{id}/cancel', { parameter: this.id, body: '{}' }));
  }

  /** The results of the step's succeeded jobs, in the order in which they were added. `R` is not checked. */
  async results<R = unknown>(step: string): Promise<R[]> {
    const results: R[] = [];
    for await (const { result } of this.jobs(step, { state: 'succeeded' })) results.push(result as R);
    return results;
  }

  /** The step's jobs in the order in which they were added, read a page at a time. */
  async *jobs<R = unknown>(step: string, options: { state?: wire.JobState } = {}): AsyncGenerator<JobStatus<R>> {
    checkOptions("a workflow's jobs", options, ['state']);
    const parameter = [this.id, checkName("a step's name", step)];
    let cursor: string | undefined;
    do {
      const query = { state: options.state, limit: PAGE_SIZE, cursor };
      const page = await this.#transport.call('GET /v1/workflows/{id}/steps/{step}/jobs', { parameter, query });
      yield* page.jobs as JobStatus<R>[];
      cursor = page.nextCursor ?? undefined;
    } while (cursor);
  }
}

/** @internal */
export async function* listJobs(transport: Transport, filter: JobFilter): AsyncGenerator<JobStatus> {
  checkOptions('jobs', filter, ['queue', 'name', 'state', 'since']);
  const { since } = filter;
  if (since !== undefined && (!types.isDate(since) || Number.isNaN(since.getTime())))
    throw invalid('since must be a valid Date, such as new Date(Date.now() - 3_600_000) for the last hour');
  const name = filter.name === undefined ? undefined : cutName(checkName("a job's name", filter.name));
  let cursor: string | undefined;
  do {
    const query = { ...filter, name, since: since?.toISOString(), limit: PAGE_SIZE, cursor };
    const page = await transport.call('GET /v1/jobs', { query });
    yield* page.jobs as JobStatus[];
    cursor = page.nextCursor ?? undefined;
  } while (cursor);
}

/** @internal */
export function resultOf(jobId: string, job: wire.Job): unknown {
  if (job.state === 'succeeded') return job.result;
  throw failureOf(jobId, job);
}

/** @internal */
export function failureOf(jobId: string, { state, reason, error }: ChildEnd): JobError {
  const text = `job ${jobId} ${state === 'failed' ? `failed (${reason})` : `was ${state}`}${error ? `: ${error}` : ''}`;
  const details = { jobId, state, reason: reason ?? undefined, error: error ?? undefined };
  return Object.assign(new JobError(text, { code: `job_${state}` }), details);
}

/** @internal */
export function checkWait(options: { timeoutMs?: number | undefined }): void {
  checkOptions('a wait', options, ['timeoutMs']);
  if (options.timeoutMs !== undefined) checkInteger('timeoutMs', options.timeoutMs, 0, Number.MAX_SAFE_INTEGER);
}

function cutName(name: string): string {
  return name.slice(0, new TextEncoder().encodeInto(name, new Uint8Array(NAME_BYTES_MAX)).read);
}

/** @internal */
export async function poll<R extends 'GET /v1/jobs/{id}' | 'GET /v1/workflows/{id}'>(
  transport: Transport,
  route: R,
  id: string,
  options: { timeoutMs?: number | undefined },
  startedAt?: number,
): Promise<wire.Routes[R]['response']> {
  checkWait(options);
  if (testMode.standIn) await testMode.standIn.finish(id);
  return Statuses.of(transport).wait(route, id, options.timeoutMs, startedAt);
}

async function unlessEnded(cancel: Promise<unknown>): Promise<boolean> {
  try {
    await cancel;
    return true;
  } catch (error) {
    if (error instanceof LanewayError && error.code === 'job_ended') return false;
    throw error;
  }
}

/** A job with its arguments, for a parent, a workflow, a transaction or the outbox. */

import { randomUUID } from 'node:crypto';

import { checkOptions, invalid } from '../errors.js';
import { fromJson } from '../from-json.js';
import { toJson } from '../json.js';
import { aroundSend } from '../middleware.js';
import { toSeconds } from '../queue.js';
import type { Retries } from '../retries.js';
import { type MessageSendOptions, checkJobId } from '../send-options.js';
import { sendSplitting } from '../split.js';
import { withTraceparent } from '../tracing.js';
import type { AddedJob, SendMessage, WorkflowJob } from '../wire.js';
import { JobHandle } from './handles.js';
import { type JobQueue, KEEP_MS, withQueues } from './queue.js';

const PAGE_JOBS_MAX = 1_000;
/** Half of the broker's limit, which leaves room for the job that crosses it. */
const PAGE_BYTES = 8 << 20;

/** In a workflow, `delayMs` counts from the start of the job's step. */
export type JobCallOptions = Pick<
  MessageSendOptions,
  'delayMs' | 'priority' | 'attributes' | 'maxAttempts' | 'backoff' | 'cost'
>;

/** What a transaction and the outbox take beside a call. `jobId` is random by default, and `keepMs` a day. */
export type JobSendOptions = Pick<MessageSendOptions, 'jobId' | 'group' | 'keepMs' | 'ttlMs'>;

/** What a job's `call` returns. `R` is the type of its result. */
export class JobCall<R = unknown> {
  /** @internal */
  readonly queue: JobQueue;
  /** @internal */
  readonly wire: WorkflowJob;
  readonly #declared: Retries;
  readonly #validate: () => unknown;

  /** @internal */
  constructor(queue: JobQueue, wire: WorkflowJob, declared: Retries, validate: () => unknown) {
    this.queue = queue;
    this.wire = wire;
    this.#declared = declared;
    this.#validate = validate;
  }

  get name(): string {
    return this.wire.attributes?.job ?? '';
  }

  get args(): unknown {
    return fromJson(this.wire.body);
  }

  /**
   * Checks the arguments, which a schema may do asynchronously, and runs the middleware.
   * @internal
   */
  async check(): Promise<WorkflowJob> {
    await this.#validate();
    const { queue, body, attributes } = this.wire;
    const traced = await aroundSend(this.queue.context, { queue, body, attributes }, withTraceparent);
    return { ...this.wire, attributes: traced };
  }

  /**
   * The item of a workflow's request.
   * @internal
   */
  async encode(key?: string): Promise<WorkflowJob> {
    return { ...this.#declared, ...(await this.check()), key };
  }

  /**
   * For a transaction or the outbox: chooses the job's id, so that there is a handle before the job exists.
   * @internal
   */
  prepare(options: JobSendOptions): { handle: JobHandle<R>; encode: () => Promise<SendMessage> } {
    checkOptions("a call's send", options, ['jobId', 'group', 'keepMs', 'ttlMs']);
    const fields = {
      jobId: checkJobId(options.jobId ?? randomUUID()),
      groupId: options.group?.toString(),
      keep: toSeconds('keepMs', options.keepMs ?? KEEP_MS),
      ttl: toSeconds('ttlMs', options.ttlMs),
    };
    const encode = async (): Promise<SendMessage> => {
      const message: Partial<WorkflowJob> & SendMessage = { ...this.#declared, ...(await this.check()), ...fields };
      delete message.queue;
      return message;
    };
    return { handle: JobHandle.pending(this.queue.context.transport, fields.jobId), encode };
  }
}

/** @internal */
export function checkCall(call: unknown): JobCall {
  if (!(call instanceof JobCall))
    throw invalid("the jobs of a step or a parent must come from a job's call(), not from its send()");
  return call as JobCall;
}

/**
 * Gives `send` the JSON array of each page, and the index of its first job.
 * @internal
 */
export async function sendInPages(
  calls: Iterable<readonly [key: string | undefined, call: JobCall]>,
  send: (json: string, at: number) => Promise<AddedJob[]>,
): Promise<AddedJob[]> {
  const added: AddedJob[] = [];
  let page: { call: JobCall; json: string; at: number }[] = [];
  let bytes = 0;
  const flush = async (): Promise<void> => {
    const jobs = await sendSplitting(page, (part) =>
      withQueues(
        part.map(({ call }) => call.queue),
        () => send(`[${part.map(({ json }) => json).join()}]`, part[0]?.at ?? 0),
      ),
    );
    added.push(...jobs);
    [page, bytes] = [[], 0];
  };
  for (const [key, call] of calls) {
    const json = toJson(await call.encode(key));
    page.push({ call, json, at: added.length + page.length });
    bytes += Buffer.byteLength(json);
    if (page.length === PAGE_JOBS_MAX || bytes >= PAGE_BYTES) await flush();
  }
  if (page.length > 0) await flush();
  return added;
}

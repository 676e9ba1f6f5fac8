/** How to send a named job. */

import type { Codec } from '../codec.js';
import { InvalidRequestError, LanewayError, checkName, checkOptions, invalid } from '../errors.js';
import { fromJson } from '../from-json.js';
import { RawJson, toJson } from '../json.js';
import { type AwaitedSend, SEND_WAIT_MS } from '../producer.js';
import { toSeconds } from '../queue.js';
import { type Retries, type RetryOptions, encodeRetries } from '../retries.js';
import { type MessageSendOptions, checkCost } from '../send-options.js';
import { testMode } from '../testing/switches.js';
import type { Job } from '../wire.js';
import { running, warnInHandler } from './blocking.js';
import { JobCall, type JobCallOptions } from './call.js';
import { JobHandle, type WaitOptions, checkWait, poll, resultOf } from './handles.js';
import { type Issue, describeIssues } from './issues.js';
import { type JobQueue, KEEP_MS, withQueues } from './queue.js';
import { hasEnded } from './statuses.js';

/** @internal */
export const DECLARE_OPTIONS = ['schema', 'maxAttempts', 'backoff'] as const;

type Validated<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

/** The part of the Standard Schema interface that jobs use. The schemas of zod, valibot and ArkType have it. */
export interface StandardSchema<Input = unknown, Output = Input> {
  readonly '~standard': {
    readonly validate: (value: unknown) => Validated<Output> | Promise<Validated<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

export interface DeclareOptions<Args = unknown> extends RetryOptions {
  /** Checks the JSON of the arguments at the sender. */
  schema?: StandardSchema<Args, unknown> | undefined;
}

/** @internal */
export type Send = (
  json: RawJson,
  options: MessageSendOptions,
  declared: Retries,
  mayWait: boolean,
) => Promise<AwaitedSend>;

/** What a queue's `declare` returns. `Args` is the type of the job's arguments, and `R` that of its result. */
export class JobSender<Args = unknown, R = unknown> {
  readonly name: string;
  readonly #queue: JobQueue;
  readonly #codec: Codec;
  readonly #send: Send;
  readonly #schema: StandardSchema | undefined;
  readonly #retries: Retries;

  /** @internal */
  constructor(queue: JobQueue, send: Send, name: string, options: DeclareOptions) {
    this.name = checkName("a job's name", name);
    const { schema } = options;
    if (schema !== undefined && typeof schema?.['~standard']?.validate !== 'function')
      throw invalid('schema must be a Standard Schema, such as one of zod or valibot');
    this.#queue = queue;
    this.#codec = queue.context.transport.codec;
    this.#send = send;
    this.#schema = schema;
    this.#retries = encodeRetries(options);
  }

  /** Resolves when the job is durable. `keepMs` is a day by default. */
  async send(args: Args, options: MessageSendOptions = {}): Promise<JobHandle<R>> {
    checkSendOptions(options);
    const { jobId, duplicate } = await this.#store(args, options, false);
    return new JobHandle(this.#queue.context.transport, jobId, duplicate);
  }

  /**
   * Like `send` and then `result`, in one request if the job ends within a second. After `timeoutMs` the job
   * goes on. That error, and any other after the send, has the job's id as `jobId`.
   *
   * ```js
   * const math = client.messageQueue('math');
   * const add = math.job('add', ({ a, b }) => a + b);
   * void math.workJobs(); // until the client closes
   * assert.equal(await add.sendAndWait({ a: 2, b: 3 }, { timeoutMs: 60_000 }), 5);
   * ```
   */
  async sendAndWait(args: Args, options: MessageSendOptions & WaitOptions = {}): Promise<R> {
    checkSendOptions(options);
    const { timeoutMs, ...others } = options;
    checkWait({ timeoutMs });
    const startedAt = performance.now();
    const { jobId, status } = await this.#store(args, others, (timeoutMs ?? Infinity) >= SEND_WAIT_MS);
    if (running.jobs > 0) await warnInHandler(this.#queue.context.transport);
    const wait = (): Promise<Job> =>
      poll(this.#queue.context.transport, 'GET /v1/jobs/{id}', jobId, { timeoutMs }, startedAt);
    try {
      return resultOf(jobId, status && hasEnded(status) ? status : await wait()) as R;
    } catch (error) {
      // Repeating this call would send the job again.
      throw error instanceof LanewayError ? Object.assign(error, { jobId, retryable: false }) : error;
    }
  }

  async #store(args: Args, options: MessageSendOptions, mayWait: boolean): Promise<AwaitedSend & { jobId: string }> {
    const json = RawJson.ofEncoded(this.encodeArgs(args));
    // Without an await, jobs of one group keep the order of the calls.
    const validating = this.#validate(json.text);
    if (validating) await validating;
    const attributes = namedAttributes(this.name, options.attributes);
    // A spread would make a new shape for each job.
    const full = Object.assign({}, options, { keepMs: options.keepMs ?? KEEP_MS, attributes });
    const sent = await withQueues([this.#queue], () => this.#send(json, full, this.#retries, mayWait));
    const { id, jobId, duplicate, status } = sent;
    if (!jobId)
      throw new LanewayError(`the job is a duplicate of the message ${id}, which has no record`, { code: 'not_a_job' });
    if (testMode.standIn) await testMode.standIn.run([jobId]);
    return { id, jobId, duplicate, status };
  }

  /** The job as a child, or as part of a workflow, a transaction or an outbox row. It makes no request. */
  call(args: Args, options: JobCallOptions = {}): JobCall<R> {
    checkOptions("a job's call", options, ['delayMs', 'priority', 'attributes', 'maxAttempts', 'backoff', 'cost']);
    const wire = {
      queue: this.#queue.name,
      body: this.encodeArgs(args),
      attributes: namedAttributes(this.name, options.attributes),
      priority: options.priority,
      cost: checkCost(options.cost),
      delay: toSeconds('delayMs', options.delayMs),
      ...encodeRetries(options),
    };
    return new JobCall(this.#queue, wire, this.#retries, () => this.#validate(wire.body));
  }

  /** @internal */
  protected encodeArgs(args: unknown): string {
    // The other libraries expect an object of named arguments.
    if (args === undefined) return '{}';
    // A schema restores or rejects what JSON has changed, so there is nothing to warn of.
    return this.#schema ? toJson(args) : this.#codec.encode(args);
  }

  /** Checks what the worker will see. It returns a promise only if the schema does. */
  #validate(json: string): Promise<void> | void {
    const check = ({ issues }: Validated<unknown>): void => {
      if (!issues) return;
      const text = `job ${JSON.stringify(this.name)}: ${describeIssues(issues, fromJson(json))}`;
      throw new InvalidRequestError(text, { code: 'invalid_argument', cause: issues });
    };
    const checked = this.#schema?.['~standard'].validate(fromJson(json));
    return checked && ('then' in checked ? checked.then(check) : check(checked));
  }
}

function checkSendOptions(options: unknown): void {
  if (typeof options !== 'object') throw invalid("a job's send takes its arguments as one value, and then options");
}

function namedAttributes(name: string, attributes: Record<string, string> | undefined): Record<string, string> {
  if (attributes && 'job' in attributes) throw invalid("the attribute 'job' holds the job's name, and cannot be set");
  return attributes ? { ...attributes, job: name } : { job: name };
}

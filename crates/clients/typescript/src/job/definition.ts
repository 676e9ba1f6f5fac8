/** A named job: how to send it, and how to run it. */

import type { Codec } from '../codec.js';
import { DeadLetter, LanewayError, checkInteger, checkName, checkOptions, invalid } from '../errors.js';
import { RawJson, toJson } from '../json.js';
import type { Sent } from '../producer.js';
import { checkHandler, toSeconds } from '../queue.js';
import type { MessageSendOptions } from '../send-options.js';
import { JobCall, type JobCallOptions } from './call.js';
import { type Job, encodeValue } from './context.js';
import { JobHandle } from './handles.js';
import { type JobQueue, withQueues } from './queue.js';
import { testJob } from './testing.js';

const KEEP_MS = 24 * 3_600_000;
const ISSUES_SHOWN_MAX = 10;

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

type Validated<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

/** The part of the Standard Schema interface that jobs use. The schemas of zod, valibot and ArkType have it. */
export interface StandardSchema<Input = unknown, Output = Input> {
  readonly '~standard': {
    readonly validate: (value: unknown) => Validated<Output> | Promise<Validated<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

export interface JobOptions {
  /** Checks the JSON of the arguments at the sender and at the worker. The handler gets its output. */
  schema?: StandardSchema | undefined;
  /** Dead-letters the job when this attempt fails. It can only lower the queue's limit. */
  maxAttempts?: number;
  /** Overrides the worker's `timeoutMs`. */
  timeoutMs?: number;
  /** A worker that starts puts the schedule `<queue>.<job>`. Its runs get `{}` as arguments, and keep no result. */
  cron?: string;
  /** The time between runs, instead of `cron`. */
  everyMs?: number;
  /** The IANA time zone of `cron`. The default is `UTC`. */
  timeZone?: string;
}

type Send = (json: RawJson, options: MessageSendOptions) => Promise<Sent>;

/** What a queue's `job` returns. `Args` is the type of its arguments, and `R` that of its result. */
export class JobDefinition<Args = unknown, R = unknown> {
  readonly name: string;
  readonly #queue: JobQueue;
  readonly #codec: Codec;
  readonly #send: Send;
  readonly #handler: (args: unknown, job: Job) => unknown;
  readonly #schema: StandardSchema | undefined;

  /** @internal */
  constructor(
    queue: JobQueue,
    send: Send,
    name: string,
    handler: (args: unknown, job: Job) => unknown,
    options: JobOptions,
  ) {
    this.name = checkName("a job's name", name);
    checkHandler(handler);
    checkOptions('a job', options, ['schema', 'maxAttempts', 'timeoutMs', 'cron', 'everyMs', 'timeZone']);
    const { schema, maxAttempts, timeoutMs, cron, everyMs, timeZone } = options;
    if (schema !== undefined && typeof schema?.['~standard']?.validate !== 'function')
      throw invalid('schema must be a Standard Schema, such as one of zod or valibot');
    if (maxAttempts !== undefined) checkInteger('maxAttempts', maxAttempts, 1, 1_000);
    if (timeoutMs !== undefined) checkInteger('timeoutMs', timeoutMs, 1, 2 ** 31 - 1);
    if (cron !== undefined && everyMs !== undefined) throw invalid('a job takes cron or everyMs, not both');
    if (timeZone !== undefined && cron === undefined) throw invalid('timeZone needs cron');
    this.#queue = queue;
    this.#codec = queue.context.transport.codec;
    this.#send = send;
    this.#handler = handler;
    this.#schema = schema;
    const schedule = (cron ?? everyMs) === undefined ? undefined : { cron, everyMs, timeZone };
    queue.declare(name, { maxAttempts, timeoutMs, schedule, execute: (body, job) => this.#execute(body, job) });
  }

  /** Resolves when the job is durable. `keepMs` is a day by default. */
  async send(args: Args, options: MessageSendOptions = {}): Promise<JobHandle<R>> {
    if (typeof options !== 'object') throw invalid("a job's send takes its arguments as one value, and then options");
    const json = new RawJson(this.#encodeArgs(args));
    // Without an await, jobs of one group keep the order of the calls.
    const validating = this.#validate(json.text);
    if (validating) await validating;
    const full = { ...options, keepMs: options.keepMs ?? KEEP_MS, attributes: this.#named(options.attributes) };
    const { id, jobId, duplicate } = await withQueues([this.#queue], () => this.#send(json, full));
    if (jobId) return new JobHandle(this.#queue.context.transport, jobId, duplicate);
    throw new LanewayError(`the job is a duplicate of the message ${id}, which has no record`, { code: 'not_a_job' });
  }

  /** The job as part of a workflow's step. It makes no request. */
  call(args: Args, options: JobCallOptions = {}): JobCall {
    checkOptions("a job's call", options, ['delayMs', 'priority', 'attributes']);
    const wire = {
      queue: this.#queue.name,
      body: this.#encodeArgs(args),
      attributes: this.#named(options.attributes),
      priority: options.priority,
      delay: toSeconds('delayMs', options.delayMs),
    };
    return new JobCall(this.#queue, wire, () => this.#validate(wire.body));
  }

  /** Runs the handler here, without a broker. Its arguments and result pass through JSON and the checks of a worker. */
  async run(args: Args, job: Job = testJob()): Promise<R> {
    const body = this.#codec.decode(this.#encodeArgs(args));
    return this.#codec.decode((await this.#execute(body, job)) ?? 'null') as R;
  }

  async #execute(body: unknown, job: Job): Promise<string | undefined> {
    if (body === undefined) throw new DeadLetter('invalid arguments: the body is not JSON');
    const checked = this.#schema ? await this.#schema['~standard'].validate(body) : { value: body };
    if (checked.issues) throw new DeadLetter(describe(checked.issues));
    const handler = this.#handler;
    return encodeValue(this.#codec, 'result', await handler(checked.value, job));
  }

  #encodeArgs(args: unknown): string {
    // The other libraries expect an object of named arguments.
    if (args === undefined) return '{}';
    // A schema restores or rejects what JSON has changed, so there is nothing to warn of.
    return this.#schema ? toJson(args, { bigints: this.#codec.bigints }) : this.#codec.encode(args);
  }

  /** Checks what the worker will see. It returns a promise only if the schema does. */
  #validate(json: string): Promise<void> | void {
    const check = ({ issues }: Validated<unknown>): void => {
      if (issues) throw invalid(`job ${JSON.stringify(this.name)}: ${describe(issues)}`);
    };
    const checked = this.#schema?.['~standard'].validate(this.#codec.decode(json));
    return checked && ('then' in checked ? checked.then(check) : check(checked));
  }

  #named(attributes: Record<string, string> | undefined): Record<string, string> {
    if (attributes && 'job' in attributes) throw invalid("the attribute 'job' holds the job's name, and cannot be set");
    return { ...attributes, job: this.name };
  }
}

function describe(issues: readonly Issue[]): string {
  const texts = issues.slice(0, ISSUES_SHOWN_MAX).map(({ message, path = [] }) => {
    const field = Array.from(path, (part) => String(typeof part === 'object' ? part.key : part)).join('.');
    return field ? `${field}: ${message}` : message;
  });
  return `invalid arguments: ${texts.join('; ')}`;
}

/** A queue of independent messages, which are deleted when they are acknowledged. */

import { randomUUID } from 'node:crypto';

import type { Codec } from './codec.js';
import { command } from './command/registry.js';
import { LanewayError, NotFoundError, checkInteger, checkName, checkOptions, errorOf, invalid } from './errors.js';
import { Group } from './group.js';
import type { MessageQueueInfo } from './info.js';
import type { JobResult } from './job/as-json.js';
import type { Job, JobContext } from './job/context.js';
import { RETENTION_SECONDS_MAX, createWithDefaults } from './job/defaults.js';
import { JobDefinition, type JobOptions } from './job/definition.js';
import { JobHandle } from './job/handles.js';
import { JobQueue, isForbidden } from './job/queue.js';
import { DECLARE_OPTIONS, type DeclareOptions, JobSender, type Send, type StandardSchema } from './job/sender.js';
import { waitingSend } from './job/waiting-send.js';
import { createJobWorker } from './job/worker.js';
import { type Due, type Limits, encodeDue, encodeLimits, warnOfPacing } from './jobs.js';
import { RawJson, toJson } from './json.js';
import { aroundSend } from './middleware.js';
import { Producer, type Sent, type Sink } from './producer.js';
import { type Context, Queue, WORK_OPTIONS, type WorkOptions, runUntilSignal, toSeconds } from './queue.js';
import { type Retries, encodeRetries } from './retries.js';
import { Router } from './routing.js';
import { type MessageSendOptions, checkCost, checkJobId } from './send-options.js';
import { Sticky } from './sticky.js';
import { testMode } from './testing/switches.js';
import { withTraceparent } from './tracing.js';
import type { Transport } from './transport.js';
import type { QueueRequest, SendMessage, SendResult } from './wire.js';
import { type AdjustableWorker, returnPrefetched } from './worker.js';
import { MessageSource } from './worker/message-source.js';
import { WANT_HINTS } from './worker/source.js';

/** The declared attempts and backoff of the job whose arguments are being sent. */
const declaredRetries = new WeakMap<RawJson, Retries>();
/** The arguments of the jobs whose sends may also wait for their results. */
const awaited = new WeakSet<RawJson>();

export type { MessageSendOptions };

export interface MessageQueueSettings {
  /** Keeps the order within each group. */
  fifo?: boolean;
  /**
   * The queue that gets a message after `maxReceives` attempts. It is created if it does not exist.
   *
   * A new one keeps messages for 14 days.
   */
  deadLetterQueue?: string;
  /** A queue that has no such limit yet gets 5. It needs `deadLetterQueue`. */
  maxReceives?: number;
  /** The delay after a first failure, which doubles with each further one. The default is none. */
  retryDelayMs?: number;
  /** How long a message is kept. The default is 4 days, or 14 if jobs are declared. */
  retentionMs?: number;
  /** FIFO only: the payload's hash is the default `dedupId`. */
  contentBasedDeduplication?: boolean;
  /** Replaces all limits. `null` removes them. */
  limits?: Limits | null;
  /** With `park`, a message that has spent its attempts stops its FIFO group until that is resumed. */
  onExhausted?: 'deadLetter' | 'park';
  /** Moves expired messages to the dead-letter queue. It needs `deadLetterQueue`. */
  deadLetterOnExpiry?: boolean;
  /** Moves those that pass `retentionMs` there, and still drops those whose `ttlMs` ends. */
  deadLetterOnRetention?: boolean;
  /** Lets a standard queue take a `group` without a limit. Groups take turns. */
  fairGroups?: boolean;
  /** Encrypts the bodies that are sent from now on. The nodes need an encryption key. */
  encryptionEnabled?: boolean;
  /** Whether a new queue gets the defaults for jobs. Without it, that depends on whether any is declared. */
  jobDefaults?: boolean;
  /** The limit on a body with its attributes, from 1 KiB to 4 MiB. The default is 256 KiB. */
  maxMessageBytes?: number;
  /** Where `retryDelayMs` stops doubling. It needs `retryDelayMs`. */
  maxRetryDelayMs?: number;
  /** The time until a new message is delivered, up to 15 minutes. */
  delayMs?: number;
  /** FIFO only: where a `dedupId` is unique. The default is `group`, and `queue` must be chosen at creation. */
  dedupScope?: 'group' | 'queue';
  /** The lease of consumers that ask for no length. This library's workers ask for their own. */
  visibilityTimeoutMs?: number;
  /** Deletes the queue and its messages after this long without a receive. `null` removes that. */
  expiresAfterMs?: number | null;
  /** Up to 50. They replace all earlier ones. */
  tags?: Record<string, string>;
}

export class MessageQueue<T = unknown> extends Queue<T, [options?: WorkOptions]> {
  readonly #producer: Producer;
  readonly #jobs: JobQueue;

  /** @internal */
  constructor(context: Context, name: string) {
    super(context, 'message', name);
    const { transport, buffer } = context;
    const sink = sendSink(transport, 'POST /v1/queues/{id}/messages', name);
    sink.createIfMissing = (error) => this.#jobs.createAfter(error);
    this.#producer = new Producer(transport, buffer, new Router(transport, 'message', name), sink);
    this.#jobs = new JobQueue(context, name);
  }

  /**
   * Resolves when the message is durable. The queue must exist.
   *
   * ```js
   * const emails = client.messageQueue('emails');
   * await emails.create();
   * const reminder = await emails.send({ remind: 42 }, { delayMs: 86_400_000, priority: 5 });
   * await emails.reschedule(reminder.id, { delayMs: 3_600_000 });
   * assert.ok(await emails.cancel(reminder.id));
   * ```
   */
  async send(data: T | RawJson, options: MessageSendOptions = {}): Promise<Sent> {
    const message = sendMessage(this.transport.codec, data, options);
    const declared = data instanceof RawJson ? declaredRetries.get(data) : undefined;
    if (declared) {
      message.maxAttempts ??= declared.maxAttempts;
      message.backoff ??= declared.backoff;
    }
    // Sends with one unique key stay in order, so that the last one replaces the others.
    const lane = message.uniqueKey ?? message.groupId ?? undefined;
    const repeatable = (options.dedupId ?? options.jobId) !== undefined;
    const outbound = { queue: this.name, body: message.body, attributes: options.attributes };
    const sent = await aroundSend(this.context, outbound, (attributes) => {
      if (this.context.middleware.length > 0) message.attributes = withTraceparent(attributes);
      const isAwaited = data instanceof RawJson && awaited.has(data);
      const storeAndWait = isAwaited ? waitingSend(this.transport, this.name, message) : undefined;
      return this.#producer.send({ json: toJson(message), lane, repeatable, storeAndWait });
    });
    if (testMode.standIn) await testMode.standIn.runBatchHandlers(sent.id);
    return sent;
  }

  /**
   * Declares a job, and makes no request. If the queue is missing at the first send or when a worker starts,
   * it is created with backoff, 10 attempts and the dead-letter queue `<name>-dead`. Without a `schema`, the
   * handler gets its arguments as JSON carries them, so a `Date` is a string.
   *
   * Declare such a field as `Date | string`, or add a schema that converts it. `AsJson<T>` is the type that a
   * `T` arrives as. In the type of a result, each field that JSON changes is `any`.
   *
   * With `--processes`, an uncaught error, as in a timer, ends the child and fails the job that it is
   * running, with that error's text and stack.
   *
   * ```js
   * const media = client.messageQueue('media');
   * const resize = media.job('resize', ({ url }) => `small-${url}`, { maxAttempts: 25 });
   * const handle = await resize.send({ url: 'a.png' });
   * void media.workJobs(); // until the client closes
   * assert.equal(await handle.result(), 'small-a.png');
   * ```
   */
  job<Input, Output, R>(
    name: string,
    handler: (args: Output, job: JobContext) => R,
    options: JobOptions & { schema: StandardSchema<Input, Output> },
  ): JobDefinition<Input, JobResult<R>>;
  job<Args = void, R = unknown>(
    name: string,
    handler: (args: Args, job: JobContext) => R,
    options?: JobOptions & { schema?: undefined },
  ): JobDefinition<Args, JobResult<R>>;
  /** The released signature, which `Parameters` must still find. */
  job<Args = void, R = unknown>(
    name: string,
    handler: (args: Args, job: Job) => R,
    options?: JobOptions & { schema?: undefined },
  ): JobDefinition<Args, JobResult<R>>;
  job(name: string, handler: (args: unknown, job: JobContext) => unknown, options: JobOptions = {}): JobDefinition {
    return new JobDefinition(this.#jobs, this.#sendJob, name, handler, options);
  }

  /** Declares a job that another service runs, so that this one can send it with types. No worker here serves it. */
  declare<Args = void, R = unknown>(name: string, options: DeclareOptions<Args> = {}): JobSender<Args, R> {
    checkOptions('declare', options, DECLARE_OPTIONS);
    const job = new JobSender<Args, R>(this.#jobs, this.#sendJob, name, options);
    this.#jobs.declareForeign(name);
    return job;
  }

  /** Runs the declared jobs until SIGTERM, SIGINT or `client.close()`. */
  async workJobs(options: WorkOptions = {}): Promise<void> {
    await runUntilSignal(this.jobWorker(options), this.#jobs.context.warn);
  }

  /** Like `workJobs`, for an application that handles signals itself. */
  jobWorker(options: WorkOptions = {}): AdjustableWorker {
    if (command.queues) throw invalid('laneway-worker runs the jobs, so a module that it loads must not do that');
    return createJobWorker(this.#jobs, options);
  }

  /** Deletes a waiting message. Returns false if it is gone. One that a worker holds fails with `in_flight`. */
  async cancel(id: string): Promise<boolean> {
    const parameter = [this.name, checkName("a message's id", id)];
    try {
      await this.transport.call('DELETE /v1/queues/{id}/messages/{message}', { parameter }, false);
      return true;
    } catch (error) {
      if (error instanceof NotFoundError && error.code === 'message_not_found') return false;
      throw error;
    }
  }

  /**
   * Deletes the messages that wait for a worker, and returns how many. Those in flight go on. Those that wait for a time,
   * a retry, a wake or a step stay, unless you set `includeDelayed`.
   */
  async purgeWaiting(options: { includeDelayed?: boolean } = {}): Promise<number> {
    checkOptions('purgeWaiting', options, ['includeDelayed']);
    const query = { onlyWaiting: true, includeDelayed: options.includeDelayed };
    const request = { parameter: this.name, query, body: '{}', headers: { 'idempotency-key': randomUUID() } };
    await returnPrefetched(this.name);
    return (await this.transport.call('POST /v1/queues/{id}/purge', request)).purged;
  }

  /** One tenant of a standard queue: the messages that were sent with this `group`. */
  group(name: string): Group {
    return new Group(this.transport, this.name, checkName('a group', name), this.warnOnce);
  }

  /** The job that holds this unique key among those of `group`. There is none once the key is free. */
  async findJob<R = unknown>(uniqueKey: string, options: { group?: string } = {}): Promise<JobHandle<R> | undefined> {
    checkOptions('findJob', options, ['group']);
    const request = {
      parameter: this.name,
      query: { uniqueKey: checkName('a unique key', uniqueKey), groupId: options.group },
    };
    try {
      return new JobHandle(this.transport, (await this.transport.call('GET /v1/queues/{id}/unique-job', request)).id);
    } catch (error) {
      if (error instanceof NotFoundError && error.code === 'job_not_found') return undefined;
      throw error;
    }
  }

  /** Moves a waiting message to another time, and returns that. */
  async reschedule(id: string, due: Due): Promise<Date> {
    checkOptions('reschedule', due, ['delayMs', 'deliverAt']);
    // It is not repeatable, because the message may be delivered between two attempts.
    const request = { parameter: [this.name, checkName("a message's id", id)], body: encodeDue(due) };
    return new Date((await this.transport.call('PATCH /v1/queues/{id}/messages/{message}', request, false)).deliverAt);
  }

  /**
   * Creates the queue, or changes the given settings of an existing one. `fifo` cannot change.
   *
   * If jobs are declared for it, a new queue keeps them for 14 days, and then makes them dead letters. Without a
   * `deadLetterQueue` it also gets 10 attempts, a backoff and the queue `<name>-dead`. `jobDefaults` overrides that.
   *
   * ```js
   * const reports = client.messageQueue('reports');
   * await reports.create({ limits: { rate: { count: 100, perSeconds: 60 }, perKey: { maxInFlight: 2 } } });
   * assert.equal((await reports.info()).name, 'reports');
   * ```
   */
  async create(settings: MessageQueueSettings = {}): Promise<void> {
    checkOptions("a message queue's create", settings, [
      'fifo',
      'deadLetterQueue',
      'maxReceives',
      'retryDelayMs',
      'retentionMs',
      'contentBasedDeduplication',
      'limits',
      'onExhausted',
      'deadLetterOnExpiry',
      'deadLetterOnRetention',
      'encryptionEnabled',
      'fairGroups',
      'jobDefaults',
      'maxMessageBytes',
      'maxRetryDelayMs',
      'delayMs',
      'dedupScope',
      'visibilityTimeoutMs',
      'expiresAfterMs',
      'tags',
    ]);
    const { fifo, deadLetterQueue, maxReceives, retryDelayMs, retentionMs, contentBasedDeduplication } = settings;
    if (maxReceives !== undefined && !deadLetterQueue) throw invalid('maxReceives needs a deadLetterQueue');
    const { limits, onExhausted, deadLetterOnExpiry, encryptionEnabled } = settings;
    if (deadLetterOnExpiry && !deadLetterQueue) throw invalid('deadLetterOnExpiry needs a deadLetterQueue');
    const { maxMessageBytes, maxRetryDelayMs, expiresAfterMs } = settings;
    // The broker replaces the whole policy.
    if (maxRetryDelayMs !== undefined && retryDelayMs === undefined)
      throw invalid('maxRetryDelayMs needs retryDelayMs');
    // JSON would turn NaN into null, which means no setting.
    if (maxMessageBytes !== undefined) checkInteger('maxMessageBytes', maxMessageBytes, 0, Number.MAX_SAFE_INTEGER);
    if (!this.transport.hasBroker) return;
    const existing = await this.info().catch((error: unknown) => {
      if (error instanceof NotFoundError) return undefined;
      throw error;
    });
    const type = (fifo ?? existing?.type === 'fifo') ? 'fifo' : 'standard';
    if (existing) checkType(existing, type);
    const delay = toSeconds('retryDelayMs', retryDelayMs);
    const maxDelay = toSeconds('maxRetryDelayMs', maxRetryDelayMs);
    const body: QueueRequest = {
      retention: toSeconds('retentionMs', retentionMs),
      contentBasedDeduplication,
      redrive: deadLetterQueue
        ? {
            deadLetterQueue: `name:${deadLetterQueue}`,
            maxReceiveCount: maxReceives ?? existing?.redrive?.maxReceiveCount ?? 5,
          }
        : undefined,
      retry: delay === undefined ? undefined : { delay, backoff: 'exponential', maxDelay },
      limits: limits && encodeLimits(limits),
      onExhausted,
      deadLetterOnExpiry,
      deadLetterOnRetention: settings.deadLetterOnRetention,
      encryptionEnabled,
      fairGroups: settings.fairGroups,
      maxMessageBytes,
      delay: toSeconds('delayMs', settings.delayMs),
      dedupScope: settings.dedupScope,
      visibilityTimeout: toSeconds('visibilityTimeoutMs', settings.visibilityTimeoutMs),
      expiresAfter: expiresAfterMs === null ? null : toSeconds('expiresAfterMs', expiresAfterMs),
      tags: settings.tags,
    };
    // The broker checks these settings as those of a new queue first.
    if (body.deadLetterOnRetention || onExhausted === 'park') body.redrive ??= existing?.redrive ?? undefined;
    const create = (name: string, request: QueueRequest): Promise<boolean> => this.#createOrMatch(name, type, request);
    const hasJobs = this.#jobs.jobs.size + this.#jobs.foreign.size > 0;
    const needsDefaults = (settings.jobDefaults ?? hasJobs) && !existing;
    // A dead letter keeps its age, so its queue gets the longest retention.
    if (deadLetterQueue) await create(deadLetterQueue, { retention: RETENTION_SECONDS_MAX });
    const isSet = await (needsDefaults ? createWithDefaults(create, this.name, body) : create(this.name, body));
    if (!isSet && Object.values(body).some((value) => value !== undefined)) {
      try {
        await this.transport.call('PATCH /v1/queues/{id}', { parameter: this.name, body });
      } catch (error) {
        if (!isForbidden(error)) throw error;
        // A key that may only create queues can still repeat a call that got the defaults.
        const info = await this.info();
        body.retention ??= info.retention;
        body.retry ??= info.retry ?? undefined;
        body.redrive ??= info.redrive ?? undefined;
        body.deadLetterOnRetention ??= info.deadLetterOnRetention || undefined;
        if (!(await create(this.name, body))) throw error;
      }
    }
    warnOfPacing(limits, this.warnOnce);
  }

  info(): Promise<MessageQueueInfo> {
    return this.transport.call('GET /v1/queues/{id}', { parameter: this.name });
  }

  /** @internal */
  protected source(leaseSeconds: number, concurrency: number, options: WorkOptions = {}): MessageSource {
    checkOptions("a message queue's worker", options, WORK_OPTIONS);
    return new MessageSource(this.transport, this.name, leaseSeconds, concurrency);
  }

  /** @internal */
  protected async deadLetterStore(): Promise<{ queue: string; origin?: string }> {
    const { name, redrive } = await this.info();
    // It may be a dead-letter queue itself.
    if (!redrive) return { queue: name };
    const store = await this.transport.call('GET /v1/queues/{id}', { parameter: redrive.deadLetterQueue });
    return { queue: store.name, origin: name };
  }

  /** It goes through `send`, which an application's test may have replaced. */
  readonly #sendJob: Send = (json, options, declared, mayWait) => {
    if (mayWait) awaited.add(json);
    if (declared.maxAttempts ?? declared.backoff) declaredRetries.set(json, declared);
    return this.send(json, options);
  };

  /** Returns false if a queue of this type exists with other settings. */
  async #createOrMatch(name: string, type: MessageQueueInfo['type'], settings: QueueRequest): Promise<boolean> {
    try {
      await this.transport.call('POST /v1/queues', { body: { name, type, ...settings } });
      return true;
    } catch (error) {
      if (!(error instanceof LanewayError) || error.code !== 'queue_exists') throw error;
      checkType(await this.transport.call('GET /v1/queues/{id}', { parameter: name }), type);
      return false;
    }
  }
}

/** @internal */
export function sendMessage(codec: Codec, data: unknown, options: MessageSendOptions): SendMessage {
  checkOptions("a message queue's send", options, [
    'group',
    'dedupId',
    'delayMs',
    'deliverAt',
    'priority',
    'uniqueKey',
    'onDuplicate',
    'maxWaitMs',
    'cost',
    'ttlMs',
    'keepMs',
    'jobId',
    'maxAttempts',
    'backoff',
    'attributes',
  ]);
  const { dedupId, priority, onDuplicate, jobId } = options;
  const { maxAttempts, backoff } = encodeRetries(options);
  const groupId = options.group?.toString();
  const uniqueKey = options.uniqueKey?.toString();
  if (jobId !== undefined && (dedupId ?? uniqueKey) !== undefined) {
    throw invalid('jobId cannot be combined with uniqueKey or dedupId');
  }
  const body = codec.encode(data);
  const { delay, deliverAt } = encodeDue(options);
  return {
    body,
    groupId,
    dedupId,
    delay,
    deliverAt,
    priority,
    uniqueKey,
    onDuplicate,
    maxWait: toSeconds('maxWaitMs', options.maxWaitMs),
    cost: checkCost(options.cost),
    ttl: toSeconds('ttlMs', options.ttlMs),
    keep: toSeconds('keepMs', options.keepMs),
    jobId: jobId === undefined ? undefined : checkJobId(jobId),
    maxAttempts,
    backoff,
    attributes: withTraceparent(options.attributes),
  };
}

function checkType({ name, type }: MessageQueueInfo, wanted: MessageQueueInfo['type']): void {
  if (type === wanted) return;
  const text = `the queue ${JSON.stringify(name)} exists with fifo: ${type === 'fifo'}, which cannot change`;
  throw new LanewayError(text, { code: 'queue_exists' });
}

/**
 * The idempotency key alone makes a retry safe. A generated `dedupId` would override deduplication by content, and would
 * spread one request to a standard queue over all partitions.
 * @internal
 */
export function sendSink(
  transport: Transport,
  route: 'POST /v1/queues/{id}/messages' | 'POST /v1/topics/{topic}/messages',
  name: string,
): Sink {
  const sticky = new Sticky(transport.nodeCount);
  return {
    messagesMax: 100,
    sticky,
    async store(messages, requestId, node) {
      const response = await transport.attempt(route, {
        parameter: name,
        body: `{"messages":[${messages.map(({ json }) => json).join(',')}]}`,
        headers: { 'idempotency-key': requestId, ...WANT_HINTS },
        node,
      });
      if (response.keyPrefix) sticky.noteResponse(node, response.keyPrefix, messages.length);
      return response.messages.map(({ messageId, duplicate, error, jobId }: SendResult) => {
        if (error) return errorOf(error.code, error.message);
        const id = messageId ?? '';
        duplicate ??= false;
        return jobId ? { id, duplicate, jobId } : { id, duplicate };
      });
    },
  };
}

import { shareThisCopy } from './bundles.js';
import { Codec } from './codec.js';
import { checkInteger, checkName, checkOptions, invalid } from './errors.js';
import type { ScheduleInfo, TopicInfo } from './info.js';
import { type JobFilter, JobHandle, type JobStatus, WorkflowHandle, listJobs } from './job/handles.js';
import { Workflow, type WorkflowOptions } from './job/workflow.js';
import { Kv } from './kv.js';
import { LaneQueue } from './lane-queue.js';
import { Lock } from './lock.js';
import { Log, type Logger } from './logger.js';
import { findMessage } from './lookup.js';
import { MessageQueue } from './message-queue.js';
import type { Middleware } from './middleware.js';
import { type Context, checkHandler, listAll } from './queue.js';
import { Schedule } from './schedule.js';
import { SendBuffer } from './send-buffer.js';
import { Timers } from './timers.js';
import { Topic } from './topic.js';
import { Transaction } from './transaction.js';
import { type Request, Transport } from './transport.js';
import type { FoundMessage, Routes } from './wire.js';

export interface ClientOptions {
  /** The nodes, as a list or separated by commas. The default is `LANEWAY_URL`, or else `http://127.0.0.1:6632`. */
  urls?: string | readonly string[];
  /** An API key or JWT. The default is `LANEWAY_TOKEN`. */
  token?: string;
  /** A PEM file with the certificates to trust instead of the public ones. The default is `LANEWAY_CA_FILE`. */
  caFile?: string;
  /** The time that a node has for one request. The default is 10,000. */
  timeoutMs?: number;
  /** How long a call is retried. The default and the maximum are 60,000, because the broker remembers a request no longer. */
  deliveryTimeoutMs?: number;
  /** The most messages that wait for confirmation. Further sends wait for room. The default is 10,000. */
  bufferMessages?: number;
  /** The same limit in bytes. The default is 32 MiB. */
  bufferBytes?: number;
  /** @deprecated An integer beyond 2^53 always arrives as a `bigint`. The value `false` is refused. */
  bigints?: boolean;
  /**
   * Lets a job replace an earlier one of its name, instead of throwing. Set it if the client outlives the modules that
   * declare its jobs, as with hot reloading. It is the default where `NEXT_RUNTIME` is set, as Next.js does.
   */
  replaceJobs?: boolean;
  /** The default is `console`. */
  logger?: Logger;
}

/** The route's `path` parameters, `query` and `body`, as far as it has them. */
export type CallOptions<R extends keyof Routes> = Omit<Routes[R], 'query' | 'response'> & {
  query?: Routes[R] extends { query: infer Query } ? Query : never;
  headers?: Record<string, string>;
  /** The time that a node has for one attempt. */
  timeoutMs?: number;
};

/**
 * A connection to one cluster. Share one in a process.
 *
 * Every call rejects options that it does not know. In the examples, `client` is a `new Client()`, and
 * `assert` is `node:assert/strict`.
 *
 * A client uses at most 128 connections for waits such as `result`, 32 for the statuses of jobs and
 * workflows, and 128 for other calls such as `kv.get`. Further waits poll, up to 1,600 times a second
 * together, which costs CPU and can notice an end late. Sends, transactions, workers, the renewals of locks
 * and `client.call` never wait for those connections.
 *
 * With several URLs, it leaves a node that fails or falls silent, and repeats its requests at another. A
 * write that is not safe to repeat waits for its timeout instead: KV and timer writes, most deletions, a
 * transaction with such writes or with a `dedupId` or `uniqueKey`, and a `client.call` that writes or pops.
 *
 * A batch that a proxy rejects with 413 is split. Fields that a later broker adds to a response are ignored.
 */
export class Client {
  readonly #context: Context;
  // One handle per queue keeps a lane's order across all callers.
  readonly #laneQueues = new Map<string, LaneQueue>();
  readonly #messageQueues = new Map<string, MessageQueue>();
  readonly #topics = new Map<string, Topic>();
  #closing: Promise<void> | undefined;

  constructor(options: ClientOptions = {}) {
    checkOptions('Client', options, [
      'urls',
      'token',
      'caFile',
      'timeoutMs',
      'deliveryTimeoutMs',
      'bufferMessages',
      'bufferBytes',
      'bigints',
      'replaceJobs',
      'logger',
    ]);
    const { env } = process;
    const { urls = env.LANEWAY_URL?.trim() || '127.0.0.1:6632', logger = console, bigints = true } = options;
    if (bigints !== true) throw invalid('bigints cannot be turned off, because integers are never rounded');
    // Next.js replaces this exact expression when it compiles.
    const { replaceJobs = Boolean(process.env.NEXT_RUNTIME) } = options;
    if (typeof replaceJobs !== 'boolean') throw invalid('replaceJobs must be true or false');
    if (replaceJobs) shareThisCopy();
    const log = new Log(logger);
    const { warn } = log;
    const buffer = new SendBuffer(
      checkInteger('bufferMessages', options.bufferMessages ?? 10_000, 1, Number.MAX_SAFE_INTEGER),
      checkInteger('bufferBytes', options.bufferBytes ?? 32 << 20, 1, Number.MAX_SAFE_INTEGER),
    );
    const transport = new Transport({
      urls: (typeof urls === 'string' ? urls.split(',') : urls).map((url) => url.trim()).filter(Boolean),
      token: (options.token ?? env.LANEWAY_TOKEN)?.trim(),
      caFile: options.caFile ?? env.LANEWAY_CA_FILE,
      timeoutMs: checkInteger('timeoutMs', options.timeoutMs ?? 10_000, 1, 600_000),
      deliveryTimeoutMs: checkInteger('deliveryTimeoutMs', options.deliveryTimeoutMs ?? 60_000, 1, 60_000),
      codec: new Codec(warn),
      warn,
    });
    this.#context = { transport, buffer, workers: new Map(), warn, log, middleware: [], replacesJobs: replaceJobs };
  }

  /** @internal */
  get codec(): Codec {
    return this.#context.transport.codec;
  }

  /** @internal */
  get middleware(): readonly Middleware[] {
    return this.#context.middleware;
  }

  /**
   * Runs `middleware` around every handler and send of this client from now on. The first one is the
   * outermost.
   *
   * `kind` is `job`, `message` or `send`. The first argument also has the `data`, and a handler's `job` or
   * `message`. A lane queue carries the attributes as headers. If a middleware skips a handler or catches its
   * error, the message is acknowledged; doing that to a send is an error. Sends keep the order in which their
   * middleware calls `next`. In a transaction, workflow or outbox row, `next` only prepares the message. Of
   * outbox rows, only jobs pass through middleware.
   *
   * ```js
   * const seen = [];
   * client.use(({ kind, queue }, next) => {
   *   seen.push(`${kind} ${queue}`);
   *   return next();
   * });
   * await client.laneQueue('clicks').send({ page: 1 });
   * assert.deepEqual(seen, ['send clicks']);
   * ```
   */
  use(middleware: Middleware): this {
    checkHandler(middleware, 'a middleware');
    this.#context.middleware.push(middleware);
    return this;
  }

  /** `T` is the type of the payloads. It is not checked at run time. */
  laneQueue<T = unknown>(name: string): LaneQueue<T> {
    if (!this.#laneQueues.has(name)) this.#laneQueues.set(name, new LaneQueue(this.#context, name));
    return this.#laneQueues.get(name) as LaneQueue<T>;
  }

  /** `T` is the type of the payloads. It is not checked at run time. */
  messageQueue<T = unknown>(name: string): MessageQueue<T> {
    if (!this.#messageQueues.has(name)) this.#messageQueues.set(name, new MessageQueue(this.#context, name));
    return this.#messageQueues.get(name) as MessageQueue<T>;
  }

  /** `T` is the type of the payloads. It is not checked at run time. */
  topic<T = unknown>(name: string): Topic<T> {
    if (!this.#topics.has(name)) this.#topics.set(name, new Topic(this.#context, name));
    return this.#topics.get(name) as Topic<T>;
  }

  /**
   * The body, state, attempts and errors of the message whose send returned `id`, in any queue. Undefined if nothing is
   * known of it, as after its ack in a message queue.
   */
  findMessage(id: string): Promise<FoundMessage | undefined> {
    return findMessage(this.#context.transport, id);
  }

  /** The job with this id. `R` is the type of its result, and is not checked. It makes no request. */
  job<R = unknown>(id: string): JobHandle<R> {
    return new JobHandle(this.#context.transport, id);
  }

  /** The records of jobs, newest first, without their arguments, progress and results. */
  jobs(filter: JobFilter = {}): AsyncGenerator<JobStatus> {
    return listJobs(this.#context.transport, filter);
  }

  /** Begins the plan of a workflow. Add its steps, and then call `start`. */
  workflow(options: WorkflowOptions = {}): Workflow {
    return new Workflow(this.#context.transport, options);
  }

  /** The workflow with this id. It makes no request. */
  workflowHandle(id: string): WorkflowHandle {
    return new WorkflowHandle(this.#context.transport, id);
  }

  topics(): Promise<TopicInfo[]> {
    return listAll('topics', (query) => this.#context.transport.call('GET /v1/topics', { query }));
  }

  /**
   * The schedule with this name. Its `put` leaves a paused one paused.
   *
   * ```js
   * await client.messageQueue('digests').create();
   * const daily = client.schedule('daily');
   * await daily.put({ days: 1 }, { queue: 'digests', cron: '30 2 * * MON-FRI', timeZone: 'Europe/Berlin' });
   * assert.equal((await daily.info()).cron, '30 2 * * MON-FRI');
   * ```
   */
  schedule<T = unknown>(name: string): Schedule<T> {
    return new Schedule(this.#context.transport, name);
  }

  schedules(): Promise<ScheduleInfo[]> {
    return listAll('schedules', (query) => this.#context.transport.call('GET /v1/schedules', { query }));
  }

  /**
   * `T` is the type of the values. It is not checked at run time.
   *
   * ```js
   * const stock = client.kv('stock');
   * await stock.put('apples', 10, { forever: true });
   * assert.equal((await stock.incr('apples', -1, { min: 0, forever: true })).value, 9);
   * ```
   */
  kv<T = unknown>(namespace: string): Kv<T> {
    return new Kv(this.#context.transport, namespace);
  }

  /**
   * With a `limit`, it is a semaphore of so many permits.
   *
   * ```js
   * await client.lock('report').hold(async () => {
   *   assert.equal(await client.lock('report').acquire({ ttlMs: 30_000 }), undefined);
   * });
   * ```
   */
  lock(name: string, options: { limit?: number } = {}): Lock {
    return new Lock(this.#context.transport, name, options);
  }

  timers<T = unknown>(queue: string): Timers<T> {
    return new Timers(this.#context.transport, queue);
  }

  /**
   * Begins a transaction, of which all applies or nothing.
   *
   * `send` takes a queue object with its options, or a name, which means the lane queue unless only a message
   * queue has it. It also takes a job's `call`, and returns the job's handle, unless the call has a
   * `uniqueKey` or `dedupId`.
   *
   * ```js
   * const transaction = client.transaction().kvIncr('stock', 'pears', 100, { forever: true });
   * await transaction.send('deliveries', { crates: 4 }).commit();
   * assert.equal((await client.kv('stock').get('pears')).value, 100);
   * ```
   */
  transaction(): Transaction {
    return new Transaction(this.#context);
  }

  /** Calls any route, such as `GET /v1/queues/{id}`. Any method but GET is retried only while nothing was applied. */
  async call<R extends keyof Routes>(
    route: R,
    ...[options]: object extends CallOptions<R> ? [options?: CallOptions<R>] : [options: CallOptions<R>]
  ): Promise<Routes[R]['response']> {
    const given = (options ?? {}) as CallOptions<R> & { path?: Record<string, string>; body?: unknown };
    checkOptions('call', given, ['path', 'query', 'body', 'headers', 'timeoutMs']);
    const { path, query, body, headers, timeoutMs } = given;
    const request = {
      parameter: (route.match(/(?<={)\w+/g) ?? []).map((name) => checkName(`path.${name}`, path?.[name] ?? '')),
      query,
      body: body === undefined ? undefined : this.codec.encode(body),
      headers,
      timeoutMs: timeoutMs === undefined ? undefined : checkInteger('timeoutMs', timeoutMs, 1, 86_400_000),
      allowsText: true,
      // It may be a long poll, which would hold up the other calls.
      isUnlimited: true,
      // A pop is a GET, but aborting it would lose its messages.
      isPinned: route.startsWith('GET /api/v1/pop'),
    };
    return this.#context.transport.call(route, request as Request<R>, route.startsWith('GET '));
  }

  /** Stops the client's workers, waits for them and for all sends, and closes the connections. A handler must not await it. */
  close(): Promise<void> {
    return (this.#closing ??= this.#close());
  }

  async #close(): Promise<void> {
    const { workers, buffer, transport } = this.#context;
    // Workers come first, because their last handlers may still send.
    for (const worker of workers.keys()) worker.stop();
    await Promise.allSettled(workers.values());
    await buffer.close();
    await transport.close();
  }
}

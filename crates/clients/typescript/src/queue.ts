/** What both kinds of queue have in common. */

import { AsyncResource } from 'node:async_hooks';
import { types } from 'node:util';

import { sleep } from './clock.js';
import { command } from './command/registry.js';
import { LanewayError, checkInteger, checkName, checkOptions, invalid } from './errors.js';
import type { Log } from './logger.js';
import { findMessage } from './lookup.js';
import type { BatchHandler, Delivery, Handler, Message } from './message.js';
import { type Middleware, around } from './middleware.js';
import type { QueueKind } from './routing.js';
import type { SendBuffer } from './send-buffer.js';
import { batchHandlers } from './testing/switches.js';
import type { Transport } from './transport.js';
import type { FoundMessage, Letter } from './wire.js';
import { type AdjustableWorker, QueueWorker, type Worker, type WorkerSettings, returnPrefetched } from './worker.js';
import type { Batching } from './worker/batcher.js';
import { checkOnTimeout } from './worker/calls.js';
import type { Source } from './worker/source.js';

const PAGE_SIZE = 100;
const TASK_POLL_MS = 100;
const SIGNALS = ['SIGTERM', 'SIGINT'] as const;
const WAIT_NOTICE = 'waiting for unfinished handlers; press Ctrl-C again to quit at once';
/** An idle worker stops sooner. */
const WAIT_NOTICE_MS = 1_000;
/** @internal */
export const WORK_OPTIONS = [
  'concurrency',
  'prefetch',
  'leaseSeconds',
  'retryDelayMs',
  'timeoutMs',
  'onTimeout',
  'shutdownTimeoutMs',
] as const;

export interface WorkOptions {
  /**
   * How many handlers run at once. The default is 1.
   *
   * The maximum is 10,000.
   */
  concurrency?: number;
  /**
   * How many messages the worker receives beyond its concurrency. The broker counts them as running. By
   * default the number adapts to the handler's speed, and is 0 if the queue's controls would be affected.
   * With a dead-letter queue, it takes ahead only first deliveries of jobs that have at least five attempts.
   *
   * The range is 0 to 10,000.
   *
   * Prefetch adapts to about 25 ms of work, or up to a second in lanes and FIFO groups. Waiting messages go
   * back when the handlers stall. Without prefetch, one receive fills the idle handlers of a FIFO queue with
   * one message of each group.
   */
  prefetch?: number;
  /**
   * How long the messages of a worker that has died stay with it. The worker renews leases by itself. The
   * default is 30.
   *
   * The maximum is 3,600. It replaces the queue's setting.
   */
  leaseSeconds?: number;
  /** The delay after a first failure, for a queue that sets none or has the default policy for jobs. It doubles up to a minute, with jitter. The default is 1,000. */
  retryDelayMs?: number;
  /**
   * Cancels a handler and fails its message after this time, unless it has begun to commit a transaction. The
   * default is no limit.
   */
  timeoutMs?: number;
  /**
   * With `retry`, a handler that ignores its timeout may overlap its retry and later handlers. With `wait`, it keeps
   * its lease and its place until it ends. The default is `wait` in a lane or FIFO group, and for a job with a unique
   * key or under `maxInFlight`. Otherwise it is `retry`.
   */
  onTimeout?: 'retry' | 'wait';
  /** How long a worker that stops waits for running handlers before it cancels them. The default is 25,000. */
  shutdownTimeoutMs?: number;
}

export interface BatchOptions {
  /** The most messages in one call of the handler, from 1 to 10,000. */
  size: number;
  /** A smaller batch starts this long after its first message arrived. The default is 1,000, and the maximum an hour. */
  waitMs?: number;
}

/** A dead letter. */
export interface FailedMessage {
  /** The argument for `replay`. */
  readonly id: string;
  readonly lane: string | undefined;
  /** The consumer group or the message queue in which it failed. */
  readonly origin: string;
  readonly error: string;
  readonly attempts: number;
  readonly failedAt: Date;
  /** The first 64 KiB of the payload, as text. */
  readonly body: string;
  readonly isTruncated: boolean;
  /** The last five, oldest first. Absent if the broker kept none. */
  readonly failures?: readonly Failure[];
  readonly jobName?: string;
  /** Present while the job's record lasts. `replay` takes it too. */
  readonly jobId?: string;
}

/** One failed attempt of a message. */
export interface Failure {
  readonly at: Date;
  readonly attempt: number;
  /** The first 256 bytes. */
  readonly error: string;
  /** The lease expired before the worker reported anything. */
  readonly expired: boolean;
  readonly errorClass: string | undefined;
  /** Only a message's latest stack trace is kept. */
  readonly stack: string | undefined;
}

/**
 * What the queues of one client share.
 * @internal
 */
export interface Context {
  readonly transport: Transport;
  readonly buffer: SendBuffer;
  readonly warn: (text: string) => void;
  readonly log: Log;
  readonly middleware: Middleware[];
  /** @internal */
  readonly replacesJobs: boolean;
  /** The running workers, each with the promise of its `run`. */
  readonly workers: Map<Worker, Promise<void>>;
}

export abstract class Queue<T, Options extends [WorkOptions?]> {
  readonly name: string;
  readonly #context: Context;
  readonly #kind: QueueKind;
  readonly #warned = new Set<string>();

  /** @internal */
  constructor(context: Context, kind: QueueKind, name: string) {
    this.name = checkName('a queue name', name);
    this.#context = context;
    this.#kind = kind;
  }

  /** @internal */
  protected readonly warnOnce = (kind: string, text: string): void => {
    if (!this.#warned.has(kind)) this.#context.warn(`queue ${JSON.stringify(this.name)}: ${text}`);
    this.#warned.add(kind);
  };

  /** Runs `handler` for each message until SIGTERM, SIGINT or `client.close()`. A second signal has its usual effect. */
  async work(handler: Handler<T>, ...options: Options): Promise<void> {
    await runUntilSignal(this.worker(handler, ...options), this.#context.warn);
  }

  /**
   * Like `work`, for an application that handles signals itself.
   *
   * ```js
   * const payments = client.laneQueue('payments');
   * await payments.send({ total: 20 }, { lane: 'customer-42' });
   * const totals = [];
   * const bill = (message) => {
   *   totals.push(message.data.total);
   *   worker.stop();
   * };
   * const worker = payments.worker(bill, { group: 'billing' });
   * await worker.run();
   * assert.deepEqual(totals, [20]);
   * ```
   */
  worker(handler: Handler<T>, ...[options]: Options): AdjustableWorker {
    checkHandler(handler);
    const source = (leaseSeconds: number, concurrency: number): Source<unknown> =>
      this.source(leaseSeconds, concurrency, options);
    const { middleware } = this.#context;
    const handle = (message: Message): unknown => {
      if (middleware.length === 0) return handler(message as Message<T>);
      const { queue, data, attributes } = message;
      const operation = { kind: 'message', queue, name: attributes.job, data, attributes, message } as const;
      return around(middleware, operation, () => {
        (message as Delivery<unknown>).scope = new AsyncResource('LanewayHandler');
        return handler(message as Message<T>);
      });
    };
    return createWorker(this.#context, source, handle, options);
  }

  /** Declares a handler for `laneway-worker` to run, and returns it. The options override the command's flags. */
  handler(handler: Handler<T>, ...[options]: Options): Handler<T> {
    const worker = (flags: WorkOptions): Worker =>
      (this as Queue<T, [WorkOptions?]>).worker(handler, { ...flags, ...options });
    // A mistake shows in every program that loads the module.
    worker({});
    const { group } = (options ?? {}) as { group?: string };
    command.handlers?.push({ context: this.#context, queue: this.name, group, worker });
    return handler;
  }

  /** Like `work`, for a handler that gets many messages at once. */
  async workBatches(handler: BatchHandler<T>, options: Options[0] & BatchOptions): Promise<void> {
    await runUntilSignal(this.batchWorker(handler, options), this.#context.warn);
  }

  /** Like `worker`, for a handler that gets many messages at once. */
  batchWorker(handler: BatchHandler<T>, options: Options[0] & BatchOptions): AdjustableWorker {
    checkHandler(handler);
    const { size, waitMs = 1_000, ...others }: WorkOptions & BatchOptions = { ...options };
    checkInteger('size', size, 1, 10_000);
    checkInteger('waitMs', waitMs, 0, 3_600_000);
    const source = (leaseSeconds: number, concurrency: number): Source<unknown> =>
      this.source(leaseSeconds, concurrency, others);
    return createWorker(this.#context, source, { handler: handler as BatchHandler, size, waitMs }, others);
  }

  /** Like `handler`, for one that gets many messages at once. */
  batchHandler(handler: BatchHandler<T>, options: Options[0] & BatchOptions): BatchHandler<T> {
    const worker = (flags: WorkOptions): Worker => this.batchWorker(handler, { ...flags, ...options });
    worker({});
    const { group } = options as { group?: string };
    command.handlers?.push({ context: this.#context, queue: this.name, group, worker, takesBatches: true });
    batchHandlers.set(this.name, new Map(batchHandlers.get(this.name)).set(group, handler as BatchHandler));
    return handler;
  }

  /** Stops deliveries to all workers. Sends go on, and so do the messages that workers already hold. */
  pause(): Promise<void> {
    return this.#setPaused(true);
  }

  /** Ends a pause. */
  resume(): Promise<void> {
    return this.#setPaused(false);
  }

  async #setPaused(paused: boolean): Promise<void> {
    const route = this.#kind === 'lane' ? 'PATCH /api/v1/resources/queues/{queue}/controls' : 'PATCH /v1/queues/{id}';
    if (paused) await returnPrefetched(this.name);
    await this.transport.call(route, { parameter: this.name, body: { paused } });
  }

  /** Like the client's `findMessage`, in this queue and its dead letters. */
  findMessage(id: string): Promise<FoundMessage | undefined> {
    return findMessage(this.transport, id, { kind: this.#kind, queue: this.name });
  }

  /** The queue's newest dead letters. */
  async deadLetters(limit = 100): Promise<FailedMessage[]> {
    checkInteger('limit', limit, 0, Number.MAX_SAFE_INTEGER);
    const { queue, origin } = await this.deadLetterStore();
    const found: FailedMessage[] = [];
    let cursor: string | undefined;
    do {
      const query = { kind: this.#kind, queue, limit: PAGE_SIZE, cursor };
      const page = await this.transport.call('GET /v1/dead-letters/messages', { query });
      found.push(
        ...page.messages.filter((letter) => origin === undefined || letter.origin === origin).map(toFailedMessage),
      );
      cursor = page.nextCursor ?? undefined;
    } while (cursor && found.length < limit);
    return found.slice(0, limit);
  }

  /**
   * Sends one dead letter, or all, back to the queue, and returns how many. In a lane queue, only the consumer group
   * that failed a message gets it again, or every group with `onlyFailedGroup: false`.
   */
  async replay(id?: string, options: { onlyFailedGroup?: boolean } = {}): Promise<number> {
    if (id !== undefined && (typeof id !== 'string' || !id))
      throw invalid('the id of a dead letter must be text that is not empty');
    checkOptions('replay', options, ['onlyFailedGroup']);
    const { onlyFailedGroup } = options;
    const { transport } = this;
    const { queue, origin } = await this.deadLetterStore();
    const query = { kind: this.#kind, queue };
    if (id !== undefined) {
      await transport.call('POST /v1/dead-letters/messages/{letter}/replay', {
        parameter: id,
        query,
        body: { onlyFailedGroup },
      });
      return 1;
    }
    let task = await transport.call('POST /v1/dead-letters/tasks/replay', { query, body: { origin, onlyFailedGroup } });
    while (task.status === 'running' || task.status === 'cancelling') {
      await sleep(TASK_POLL_MS);
      task = await transport.call('GET /v1/dead-letters/tasks/{task}', { parameter: task.id ?? '' });
    }
    if (task.status === 'done') return task.processed;
    throw new LanewayError(`the replay ended after ${task.processed} dead letters: ${task.failure ?? task.status}`, {
      code: 'replay_failed',
    });
  }

  /** @internal */
  protected get context(): Context {
    return this.#context;
  }

  /** @internal */
  protected get transport(): Transport {
    return this.#context.transport;
  }

  /** @internal */
  protected abstract source(leaseSeconds: number, concurrency: number, options: Options[0]): Source<unknown>;

  /**
   * The queue that holds the dead letters, and the origin that tells them from those of other queues.
   * @internal
   */
  protected abstract deadLetterStore(): Promise<{ queue: string; origin?: string }>;
}

/** @internal */
export function checkHandler(handler: unknown, what = 'the handler'): void {
  if (typeof handler !== 'function') throw invalid(`${what} must be a function`);
  if (types.isGeneratorFunction(handler)) throw invalid(`${what} must not be a generator, which would never run`);
}

/** @internal */
export function createWorker(
  context: Context,
  createSource: (leaseSeconds: number, concurrency: number) => Source<unknown>,
  handler: Handler | Batching,
  options: WorkOptions | undefined,
  forJobs?: Pick<WorkerSettings, 'observe' | 'gate'>,
): AdjustableWorker {
  const { transport, log, workers } = context;
  const concurrency = checkInteger('concurrency', options?.concurrency ?? 1, 1, 10_000);
  const prefetch = options?.prefetch === undefined ? undefined : checkInteger('prefetch', options.prefetch, 0, 10_000);
  const leaseSeconds = checkInteger('leaseSeconds', options?.leaseSeconds ?? 30, 1, 3_600);
  const retryDelayMs = checkInteger('retryDelayMs', options?.retryDelayMs ?? 1_000, 0, 43_200_000);
  const timeoutMs =
    options?.timeoutMs === undefined ? undefined : checkInteger('timeoutMs', options.timeoutMs, 1, 2 ** 31 - 1);
  const onTimeout = checkOnTimeout(options?.onTimeout);
  const timeout = timeoutMs === undefined ? undefined : { ms: timeoutMs, onTimeout, warn: log.warn };
  const shutdownTimeoutMs = options?.shutdownTimeoutMs ?? undefined;
  if (shutdownTimeoutMs !== undefined) checkInteger('shutdownTimeoutMs', shutdownTimeoutMs, 0, 86_400_000);
  const source = createSource(leaseSeconds, concurrency);
  const settings = { concurrency, prefetch, retryDelayMs, timeout, shutdownTimeoutMs, log, ...forJobs };
  const worker = new QueueWorker(transport, source, handler, settings);
  let running: Promise<void> | undefined;
  const run = async (): Promise<void> => {
    try {
      await worker.run();
    } finally {
      await log.flush();
      workers.delete(worker);
    }
  };
  return {
    run: () => {
      if (!running) workers.set(worker, (running = run()));
      return running;
    },
    stop: () => worker.stop(),
    setConcurrency: (handlers) => worker.setConcurrency(checkInteger('concurrency', handlers, 1, 10_000)),
  };
}

/** @internal */
export async function runUntilSignal(worker: Worker, warn: (text: string) => void): Promise<void> {
  let notice: NodeJS.Timeout | undefined;
  const stop = (received?: NodeJS.Signals): void => {
    for (const signal of SIGNALS) process.off(signal, stop);
    worker.stop();
    if (received === 'SIGINT') notice = setTimeout(warn, WAIT_NOTICE_MS, WAIT_NOTICE);
  };
  for (const signal of SIGNALS) process.on(signal, stop);
  try {
    await worker.run();
  } finally {
    clearTimeout(notice);
    stop();
  }
}

function toFailedMessage({
  id,
  orderingKey,
  origin,
  error,
  attempts,
  failedAt,
  preview,
  payloadBytes,
  failures,
  jobName,
  jobId,
}: Letter): FailedMessage {
  const isTruncated = Buffer.byteLength(preview) < payloadBytes;
  return {
    id,
    lane: orderingKey ?? undefined,
    origin,
    error,
    attempts,
    failedAt: new Date(failedAt),
    body: preview,
    isTruncated,
    ...(jobName && { jobName }),
    ...(jobId && { jobId }),
    failures: failures?.map((failure) => ({
      ...failure,
      at: new Date(failure.at),
      errorClass: failure.errorClass ?? undefined,
      stack: failure.stack ?? undefined,
    })),
  };
}

/**
 * The items of every page of a `/v1` listing.
 * @internal
 */
export async function listAll<
  Field extends string,
  Page extends Record<Field, unknown[]> & { nextCursor?: string | null },
>(field: Field, read: (query: { limit: number; cursor?: string }) => Promise<Page>): Promise<Page[Field][number][]> {
  const items: Page[Field][number][] = [];
  let cursor: string | undefined;
  do {
    const page = await read({ limit: PAGE_SIZE, cursor });
    items.push(...page[field]);
    cursor = page.nextCursor ?? undefined;
  } while (cursor);
  return items;
}

/**
 * The broker counts in whole seconds.
 * @internal
 */
export function toSeconds(name: string, ms: number | undefined): number | undefined {
  return ms === undefined ? undefined : Math.ceil(checkInteger(name, ms, 0, Number.MAX_SAFE_INTEGER) / 1000);
}

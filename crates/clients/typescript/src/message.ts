/** What a handler receives. */

import type { AsyncResource } from 'node:async_hooks';

import { fromJson } from './from-json.js';
import type { DeliveryLogLine, ReceivedJob } from './wire.js';
import type { Declaration } from './worker/fate.js';

/** One delivery of a message. `T` is the type that you expect of its payload, and is not checked. */
export interface Message<T = unknown> {
  readonly id: string;
  readonly queue: string;
  /** The lane or FIFO group. A message of a standard queue has none. */
  readonly lane: string | undefined;
  /** The payload. It is `undefined` if the body is not JSON, which another client of a message queue can send. An integer beyond 2^53 is a `bigint`. */
  readonly data: T;
  /** The payload's exact text. To send it on unchanged, wrap it in a `RawJson`. */
  readonly body: string;
  /** 1 for a first delivery. On a lane it counts the deliveries of the batch that the message came in. */
  readonly attempt: number;
  /** In a lane queue, these are the message's headers and its `traceparent`. */
  readonly attributes: Readonly<Record<string, string>>;
  /** Aborts when the lease is lost or the handler's or the shutdown timeout passes. The handler should then stop, because the message comes again. */
  readonly signal: AbortSignal;
}

/** Returning acknowledges the message, and throwing fails it. */
export type Handler<T = unknown> = (message: Message<T>) => unknown;

/** A message of a batch. */
export interface BatchMessage<T = unknown> extends Message<T> {
  /**
   * Fails this message once the handler returns, as if `error` had been thrown for it alone. The later messages of its
   * lane or FIFO group then come again without using an attempt, so skip them.
   */
  fail(error: unknown): void;
}

/**
 * Returning acknowledges every message on which it did not call `fail`. After an error or a timeout it gets each half of
 * the batch, until only single messages fail. So it should apply all of a batch or nothing. `Postpone` applies to the
 * whole batch instead.
 *
 * `concurrency` and `timeoutMs` count its calls. Middleware does not wrap it, and named jobs are refused.
 */
export type BatchHandler<T = unknown> = (messages: BatchMessage<T>[]) => unknown;

type Fields = Omit<Message, 'body' | 'signal'> & {
  body: string | (() => string);
  job?: ReceivedJob | undefined;
  keepsLog?: boolean;
  takesCosts?: boolean;
};

/** `R` is what the broker needs to settle the delivery. */
export class Delivery<R> implements Message {
  readonly id: string;
  readonly queue: string;
  readonly lane: string | undefined;
  readonly data: unknown;
  readonly attempt: number;
  readonly attributes: Readonly<Record<string, string>>;
  /** Only if the broker keeps a record of the message. */
  readonly job: ReceivedJob | undefined;
  /** The JSON text of the job's result, for its ack. */
  result: string | undefined;
  /** The JSON text of the job's latest progress, until the broker has it. */
  progress: string | undefined;
  /** How often storing the last progress has failed. */
  progressFailures = 0;
  /** Whether the broker takes this job's log. */
  readonly keepsLog: boolean;
  /** Whether the broker takes a charge and a pause. */
  readonly takesCosts: boolean;
  /** What the job has said that this run costs. */
  charge: number | undefined;
  /** Stops waiting for the job's handler. */
  abandon: ((error: Error) => void) | undefined;
  /** The last lines that the job has logged, and their size as the broker counts it. */
  log: { lines: DeliveryLogLine[]; dropped: number; bytes: number } | undefined;
  /** How many lines it had logged at its last successful renewal. */
  linesSent = 0;
  /** Hears the broker's final response to this message's ack in a message queue. */
  onAck: ((isAccepted: boolean) => void) | undefined;
  /** The delay after a failure that the job's declaration asks for. */
  retryDelayMs: number | undefined;
  /** After a failure, hears that it was the last, or may have been. */
  onDeadLetter: ((isCertain: boolean) => void) | undefined;
  /** If the broker has asked for it, this must succeed before the job's handler runs. */
  confirmStart: (() => Promise<void>) | undefined;
  /** Whether the job's handler waits for `confirmStart`, or for the worker to catch up after a stall. */
  isStarting = false;
  hasStarted = false;
  /** Whether a call with this message alone has passed its timeout. */
  hasTimedOut = false;
  /** @internal */
  declared: Declaration | undefined;
  /** Whether its lane, FIFO group, unique key or place in a limit must stay taken while its handler runs. */
  isExclusive = false;
  /** No other worker can get this job, so it runs on until the broker says that its lease has ended. */
  outlastsOutage = false;
  /** Whether a worker that stops releases the job with a delay if its handler runs on, instead of leaving its lease. */
  defersAtStop = false;
  /**
   * The timer of the handler's timeout.
   * @internal
   */
  timeout: NodeJS.Timeout | undefined;
  /**
   * The asynchronous context of the handler, inside all middleware. An error tracker keeps its scope there.
   * @internal
   */
  scope: AsyncResource | undefined;
  /** The state of a transaction that acknowledges this message. */
  transaction: 'committing' | 'committed' | undefined;
  /** The commit of that transaction, which is missing until the handler starts it. */
  commit: 'missing' | Promise<void> | undefined;
  /** What a batch handler has passed to `fail`. */
  failed: { readonly thrown: unknown } | undefined;
  readonly #receipt: R;
  readonly #fields: Fields;
  // Created on demand, because it costs more than the rest of a delivery.
  #controller: AbortController | undefined;

  constructor(fields: Fields, receipt: R) {
    this.id = fields.id;
    this.queue = fields.queue;
    this.lane = fields.lane;
    this.data = fields.data;
    this.attempt = fields.attempt;
    this.attributes = { ...fields.attributes };
    this.job = fields.job;
    this.keepsLog = fields.keepsLog ?? false;
    this.takesCosts = fields.takesCosts ?? false;
    this.#fields = fields;
    this.#receipt = receipt;
  }

  get receipt(): R {
    return this.#receipt;
  }

  get body(): string {
    const { body } = this.#fields;
    return typeof body === 'string' ? body : body();
  }

  get signal(): AbortSignal {
    return (this.#controller ??= new AbortController()).signal;
  }

  /** The message as it was sent, for another call of a batch handler. It keeps only a transaction's outcome. */
  copy(): Delivery<R> {
    const data = typeof this.#fields.data === 'object' ? fromJson(this.body) : this.#fields.data;
    const { transaction, isExclusive } = this;
    return Object.assign(new Delivery({ ...this.#fields, data }, this.#receipt), { transaction, isExclusive });
  }

  /** The job's handler is called now. A wait before that must not use up its time. */
  start(): void {
    if (this.isStarting) this.timeout?.refresh();
    this.isStarting = false;
    this.hasStarted = true;
  }

  throwIfCancelled(): void {
    this.#controller?.signal.throwIfAborted();
  }

  cancel(reason: Error): void {
    (this.#controller ??= new AbortController()).abort(reason);
  }
}

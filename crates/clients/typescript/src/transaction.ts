/** Acknowledges and sends messages, writes keys and sets timers, in one commit. */

import { randomUUID } from 'node:crypto';

import { ConditionError, TransactionError, checkOptions, invalid } from './errors.js';
import { JobCall, type JobSendOptions } from './job/call.js';
import type { JobHandle } from './job/handles.js';
import { type JobQueue, withQueues } from './job/queue.js';
import { type RawJson, toJson } from './json.js';
import { type Bounds, type Expect, type Expiry, writeJson } from './kv.js';
import { LaneQueue, type LaneSendOptions, pushItem, withPayload } from './lane-queue.js';
import { Permit } from './lock.js';
import { MessageQueue, type MessageSendOptions, sendMessage } from './message-queue.js';
import { Delivery, type Message } from './message.js';
import { type Outbound, type Sender, aroundSend } from './middleware.js';
import { testMode } from './testing/switches.js';
import { type ScheduleOptions, scheduleOperation } from './timers.js';
import { activeTraceparent } from './tracing.js';
import type { Request, Transport } from './transport.js';
import type { KvOperation, SendMessage, TimerOperation, TransactionOperation, TransactionResponse } from './wire.js';
import type { LaneReceipt } from './worker/lane-source.js';

/** How often a commit is sent again because a renewal has overtaken its guard. */
const GUARD_RETRIES_MAX = 3;

export class Transaction {
  readonly #sender: Sender;
  readonly #transport: Transport;
  /** As JSON text, so that a later change to a payload has no effect. The commit calls a function for its text. */
  readonly #operations: (string | (() => string | Promise<string>))[] = [];
  readonly #jobs: { queue: JobQueue; id: string }[] = [];
  readonly #guards: Permit[] = [];
  readonly #writes: string[] = [];
  readonly #timers: TimerOperation[] = [];
  readonly #acked: Delivery<unknown>[] = [];
  #hasOwnIds = false;
  #hasUniqueKeys = false;
  #commit: Promise<void> | undefined;

  /** @internal */
  constructor(sender: Sender) {
    this.#sender = sender;
    this.#transport = sender.transport;
  }

  /** Acknowledges the message that a handler is working on. After the commit, its worker does not settle it again. */
  ack(message: Message): this {
    if (!(message instanceof Delivery)) {
      throw invalid('a transaction can acknowledge only a message that a worker has delivered');
    }
    const { queue, receipt } = message as Delivery<LaneReceipt | string>;
    const operation: TransactionOperation =
      typeof receipt === 'string'
        ? { type: 'ackMessage', queue, receipt }
        : { type: 'ack', ...receipt, status: 'completed' };
    this.#add(this.#operations, JSON.stringify(operation));
    this.#acked.push(message);
    message.commit = 'missing';
    return this;
  }

  /** Sends a job. It returns the job's handle, so it does not continue the chain. */
  send<R>(call: JobCall<R>, options?: JobSendOptions): JobHandle<R>;
  /**
   * Sends to a queue, with the options of its own `send`, and does not wait for earlier calls of that. If only a message
   * queue has the name, the message goes there, with `lane` as its group.
   */
  send<T>(
    queue: LaneQueue<T> | MessageQueue<T> | string,
    data: T | RawJson,
    // It has no overload for each kind of queue, because `Parameters` would read only the last.
    options?: LaneSendOptions & MessageSendOptions,
  ): this;
  send(
    queue: JobCall | LaneQueue | MessageQueue | string,
    data: unknown,
    options: LaneSendOptions & MessageSendOptions = {},
  ): this | JobHandle {
    if (queue instanceof JobCall) return this.#sendJob(queue, data ?? {});
    if (queue instanceof MessageQueue) {
      const message = sendMessage(this.#transport.codec, data, options);
      if ((message.uniqueKey ?? message.jobId) === undefined) message.dedupId ??= randomUUID();
      this.#addSend({ queue: queue.name, body: message.body, attributes: message.attributes }, (attributes) =>
        sendOperation(queue.name, { ...message, attributes }),
      );
      this.#hasUniqueKeys ||= message.uniqueKey !== undefined;
    } else {
      const name = queue instanceof LaneQueue ? queue.name : queue;
      if (typeof name !== 'string')
        throw invalid("a transaction can send only to a lane queue, a message queue or a name, or a job's call()");
      checkOptions("a transaction's send without a message queue object", options, ['lane', 'dedupId']);
      const [item, body] = [pushItem(name, options), this.#transport.codec.encode(data)];
      this.#addSend({ queue: name, body, attributes: undefined }, (headers) =>
        withPayload({ type: 'push', ...item, headers }, body),
      );
    }
    this.#hasOwnIds ||= Boolean(options.dedupId);
    return this;
  }

  /** If the condition of this or another write fails, the commit throws `ConditionError`. */
  kvPut(namespace: string, key: string, value: unknown, options: Expiry & Expect): this {
    return this.#add(this.#writes, writeJson(this.#transport.codec, 'put', namespace, key, value, options, true));
  }

  kvPutIfAbsent(namespace: string, key: string, value: unknown, options: Expiry): this {
    return this.#add(
      this.#writes,
      writeJson(this.#transport.codec, 'putIfAbsent', namespace, key, value, options, true),
    );
  }

  /** Without `expect`, the key may be missing. */
  kvDelete(namespace: string, key: string, options: Expect = {}): this {
    return this.#add(
      this.#writes,
      writeJson(this.#transport.codec, 'delete', namespace, key, undefined, options, options.expect !== undefined),
    );
  }

  kvIncr(namespace: string, key: string, delta: number, options: Expiry & Bounds): this {
    return this.#add(this.#writes, writeJson(this.#transport.codec, 'incr', namespace, key, delta, options, true));
  }

  /** The commit throws `LockLostError` unless the permit is still held then. */
  guard(permit: Permit): this {
    if (!(permit instanceof Permit)) throw invalid('a guard needs the permit that acquire returned');
    return this.#add(this.#guards, permit);
  }

  schedule(queue: string, key: string, data: unknown, options: ScheduleOptions): this {
    return this.#add(this.#timers, scheduleOperation(this.#transport.codec, queue, key, data, options));
  }

  cancelTimer(queue: string, key: string): this {
    return this.#add(this.#timers, { op: 'cancel', queue, timerKey: key });
  }

  /** Applies all of it or nothing. It throws `TransactionError` if a lease has ended or a `dedupId` is a duplicate. */
  commit(): Promise<void> {
    this.#commit ??= this.#send();
    for (const delivery of this.#acked) delivery.commit = this.#commit;
    return this.#commit;
  }

  #add<T>(section: T[], item: T): this {
    if (this.#commit) throw invalid('the transaction has been committed');
    section.push(item);
    return this;
  }

  #addSend(message: Outbound, encode: (attributes: Outbound['attributes']) => string): void {
    const hasMiddleware = this.#sender.middleware.length > 0;
    this.#add(
      this.#operations,
      hasMiddleware ? () => aroundSend(this.#sender, message, encode) : encode(message.attributes),
    );
  }

  #sendJob(call: JobCall, options: JobSendOptions): JobHandle {
    const { handle, encode } = call.prepare(options);
    this.#add(this.#operations, async () => sendOperation(call.queue.name, await encode()));
    this.#jobs.push({ queue: call.queue, id: handle.id });
    return handle;
  }

  async #send(): Promise<void> {
    if (this.#operations.length + this.#guards.length + this.#writes.length + this.#timers.length === 0) return;
    const traceparent = activeTraceparent();
    const headers = { ...(traceparent && { traceparent }) };
    const open = this.#acked.filter((delivery) => !delivery.transaction);
    let committed = false;
    for (const delivery of open) delivery.transaction = 'committing';
    try {
      const texts: string[] = [];
      for (const operation of this.#operations)
        texts.push(typeof operation === 'string' ? operation : await operation());
      // The broker could apply KV writes, timers and sends without a dedup id twice.
      const atMostOnce = this.#writes.length + this.#timers.length > 0 || this.#hasUniqueKeys;
      const retry = { repeatable: false, atMostOnce };
      // With the caller's own ids, a repeat cannot tell whose duplicate it is.
      const isPinned = atMostOnce || this.#hasOwnIds;
      const commit = (): Promise<void> =>
        this.#transport.retry(retry, (node, unknown) =>
          this.#attempt(texts.join(), { node, headers, isPinned }, unknown),
        );
      const queues = this.#jobs.map(({ queue }) => queue);
      await (queues.length > 0 ? withQueues(queues, commit) : commit());
      committed = true;
    } finally {
      for (const delivery of open) delivery.transaction = committed ? 'committed' : undefined;
    }
    if (testMode.standIn) await testMode.standIn.run(this.#jobs.map(({ id }) => id));
  }

  async #attempt(
    operations: string,
    request: Request<'POST /api/v1/transaction'>,
    outcomeUnknown: boolean,
  ): Promise<void> {
    for (let overtaken = 0; ; overtaken++) {
      const kv = [...this.#guards.map((permit) => JSON.stringify(permit.guard)), ...this.#writes];
      const body = `{"operations":[${operations}],"kv":[${kv.join()}],"timers":${JSON.stringify(this.#timers)}}`;
      const response = await this.#transport.attempt('POST /api/v1/transaction', { ...request, body });
      const { success, reason, error } = response;
      // Only an earlier attempt can have stored the ids that were generated here.
      if (success || (reason === 'duplicate' && outcomeUnknown && !this.#hasOwnIds)) return;
      if (reason === 'kv_precondition') this.#refreshGuardOrThrow(response as Required<TransactionResponse>);
      if (reason !== 'kv_precondition' || overtaken === GUARD_RETRIES_MAX) {
        throw new TransactionError(`the transaction was rolled back: ${error ?? reason}`, {
          code: reason ?? 'unknown',
        });
      }
    }
  }

  /** Returns only if a guard has lost to a renewal of its own permit. */
  #refreshGuardOrThrow({ failedIndex, kvReason: reason, value, version }: Required<TransactionResponse>): void {
    const index = failedIndex - this.#operations.length;
    const permit = this.#guards[index];
    if (permit) return permit.refresh(value, version);
    const { ns, key } = JSON.parse(this.#writes[index - this.#guards.length] as string) as KvOperation;
    const text = `the condition on key ${JSON.stringify(key)} in ${ns} failed: ${reason}`;
    const details = { namespace: ns, key, reason, value, version };
    throw Object.assign(new ConditionError(text, { code: 'kv_precondition' }), details);
  }
}

function sendOperation(queue: string, message: SendMessage): string {
  return toJson({ type: 'sendMessage', queue, message } satisfies TransactionOperation);
}

/** Acknowledges and sends messages, writes keys and sets timers, in one commit. */

import { randomUUID } from 'node:crypto';

import { ConditionError, TransactionError, checkOptions, invalid } from './errors.js';
import { type RawJson, toJson } from './json.js';
import { type Bounds, type Expect, type Expiry, writeJson } from './kv.js';
import { LaneQueue, type LaneSendOptions, pushItem, withPayload } from './lane-queue.js';
import { Permit } from './lock.js';
import { MessageQueue, type MessageSendOptions, sendMessage } from './message-queue.js';
import { Delivery, type Message } from './message.js';
import { type ScheduleOptions, scheduleOperation } from './timers.js';
import { activeTraceparent } from './tracing.js';
import type { Transport } from './transport.js';
import type { KvOperation, TimerOperation, TransactionOperation, TransactionResponse } from './wire.js';
import type { LaneReceipt } from './worker/lane-source.js';

/** How often a commit is sent again because a renewal has overtaken its guard. */
const GUARD_RETRIES_MAX = 3;

export class Transaction {
  readonly #transport: Transport;
  /** As JSON text, so that a later change to a payload has no effect. */
  readonly #operations: string[] = [];
  readonly #guards: Permit[] = [];
  readonly #writes: string[] = [];
  readonly #timers: TimerOperation[] = [];
  readonly #acked: Delivery<unknown>[] = [];
  #hasOwnIds = false;
  #hasUniqueKeys = false;
  #commit: Promise<void> | undefined;

  /** @internal */
  constructor(transport: Transport) {
    this.#transport = transport;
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

  /**
   * Sends to a queue, with the options of its own `send`, and does not wait for earlier calls of that. If only a message
   * queue has the name, the message goes there, with `lane` as its group.
   */
  send<T>(
    queue: LaneQueue<T> | MessageQueue<T> | string,
    data: T | RawJson,
    // It has no overload for each kind of queue, because `Parameters` would read only the last.
    options: LaneSendOptions & MessageSendOptions = {},
  ): this {
    if (queue instanceof MessageQueue) {
      const message = sendMessage(this.#transport.codec, data, options);
      if (message.uniqueKey === undefined) message.dedupId ??= randomUUID();
      this.#add(
        this.#operations,
        toJson({ type: 'sendMessage', queue: queue.name, message } satisfies TransactionOperation),
      );
      this.#hasUniqueKeys ||= message.uniqueKey !== undefined;
    } else {
      const name = queue instanceof LaneQueue ? queue.name : queue;
      if (typeof name !== 'string')
        throw invalid('a transaction can send only to a lane queue, a message queue or a name');
      checkOptions("a transaction's send without a message queue object", options, ['lane', 'dedupId']);
      this.#add(
        this.#operations,
        withPayload({ type: 'push', ...pushItem(name, options) }, this.#transport.codec.encode(data)),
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

  async #send(): Promise<void> {
    if (this.#operations.length + this.#guards.length + this.#writes.length + this.#timers.length === 0) return;
    const traceparent = activeTraceparent();
    const headers = { ...(traceparent && { traceparent }) };
    const open = this.#acked.filter((delivery) => !delivery.transaction);
    let committed = false;
    for (const delivery of open) delivery.transaction = 'committing';
    try {
      // The broker could apply KV writes, timers and sends without a dedup id twice.
      const atMostOnce = this.#writes.length + this.#timers.length > 0 || this.#hasUniqueKeys;
      const retry = { repeatable: false, atMostOnce };
      await this.#transport.retry(retry, (node, unknown) => this.#attempt(node, headers, unknown));
      committed = true;
    } finally {
      for (const delivery of open) delivery.transaction = committed ? 'committed' : undefined;
    }
  }

  async #attempt(node: number, headers: Record<string, string>, outcomeUnknown: boolean): Promise<void> {
    for (let overtaken = 0; ; overtaken++) {
      const kv = [...this.#guards.map((permit) => JSON.stringify(permit.guard)), ...this.#writes];
      const body = `{"operations":[${this.#operations.join()}],"kv":[${kv.join()}],"timers":${JSON.stringify(this.#timers)}}`;
      const response = await this.#transport.attempt('POST /api/v1/transaction', { body, headers, node });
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

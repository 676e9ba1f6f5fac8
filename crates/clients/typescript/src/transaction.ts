/** Acknowledges and sends messages of lane queues, writes keys and sets timers, in one commit. */

import { ConditionError, TransactionError, invalid } from './errors.js';
import type { RawJson } from './json.js';
import { type Bounds, type Expect, type Expiry, writeJson } from './kv.js';
import { LaneQueue, type LaneSendOptions, pushItem, withPayload } from './lane-queue.js';
import { Permit } from './lock.js';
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
  #commit: Promise<void> | undefined;

  /** @internal */
  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Acknowledges the message that a handler is working on. After the commit, its worker does not settle it again. */
  ack(message: Message): this {
    if (!(message instanceof Delivery) || typeof message.receipt !== 'object') {
      throw invalid('a transaction can acknowledge only a message of a lane queue');
    }
    this.#add(
      this.#operations,
      JSON.stringify({
        type: 'ack',
        ...(message.receipt as LaneReceipt),
        status: 'completed',
      } satisfies TransactionOperation),
    );
    this.#acked.push(message);
    message.commit = 'missing';
    return this;
  }

  /** Sends to a lane queue. It does not wait for earlier calls of that queue's own `send`. */
  send<T>(queue: LaneQueue<T> | string, data: T | RawJson, options: LaneSendOptions = {}): this {
    const name = queue instanceof LaneQueue ? queue.name : queue;
    if (typeof name !== 'string') throw invalid('a transaction can send only to a lane queue');
    this.#add(this.#operations, withPayload({ type: 'push', ...pushItem(name, options) }, data));
    this.#hasOwnIds ||= Boolean(options.dedupId);
    return this;
  }

  /** If the condition of this or another write fails, the commit throws `ConditionError`. */
  kvPut(namespace: string, key: string, value: unknown, options: Expiry & Expect): this {
    return this.#add(this.#writes, writeJson('put', namespace, key, value, options, true));
  }

  kvPutIfAbsent(namespace: string, key: string, value: unknown, options: Expiry): this {
    return this.#add(this.#writes, writeJson('putIfAbsent', namespace, key, value, options, true));
  }

  /** Without `expect`, the key may be missing. */
  kvDelete(namespace: string, key: string, options: Expect = {}): this {
    return this.#add(
      this.#writes,
      writeJson('delete', namespace, key, undefined, options, options.expect !== undefined),
    );
  }

  kvIncr(namespace: string, key: string, delta: number, options: Expiry & Bounds): this {
    return this.#add(this.#writes, writeJson('incr', namespace, key, delta, options, true));
  }

  /** The commit throws `LockLostError` unless the permit is still held then. */
  guard(permit: Permit): this {
    if (!(permit instanceof Permit)) throw invalid('a guard needs the permit that acquire returned');
    return this.#add(this.#guards, permit);
  }

  schedule(queue: string, key: string, data: unknown, options: ScheduleOptions): this {
    return this.#add(this.#timers, scheduleOperation(queue, key, data, options));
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
      // The broker does not deduplicate KV writes and timers, so it could apply them twice.
      const retry = { repeatable: false, atMostOnce: this.#writes.length + this.#timers.length > 0 };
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

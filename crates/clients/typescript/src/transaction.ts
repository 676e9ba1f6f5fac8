/** Acknowledges and sends messages of lane queues in one commit. */

import { TransactionError, invalid } from './errors.js';
import type { RawJson } from './json.js';
import { LaneQueue, type LaneSendOptions, pushItem, withPayload } from './lane-queue.js';
import { Delivery, type Message } from './message.js';
import { activeTraceparent } from './tracing.js';
import type { Transport } from './transport.js';
import type { Operation } from './wire.js';
import type { LaneReceipt } from './worker/lane-source.js';

export class Transaction {
  readonly #transport: Transport;
  /** As JSON text, so that a later change to a payload has no effect. */
  readonly #operations: string[] = [];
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
      JSON.stringify({ type: 'ack', ...(message.receipt as LaneReceipt), status: 'completed' } satisfies Operation),
    );
    this.#acked.push(message);
    message.commit = 'missing';
    return this;
  }

  /** Sends to a lane queue. It does not wait for earlier calls of that queue's own `send`. */
  send<T>(queue: LaneQueue<T> | string, data: T | RawJson, options: LaneSendOptions = {}): this {
    const name = queue instanceof LaneQueue ? queue.name : queue;
    if (typeof name !== 'string') throw invalid('a transaction can send only to a lane queue');
    this.#add(withPayload({ type: 'push', ...pushItem(name, options) }, data));
    this.#hasOwnIds ||= Boolean(options.dedupId);
    return this;
  }

  /** Applies all of it or nothing. It throws `TransactionError` if a lease has ended or a `dedupId` is a duplicate. */
  commit(): Promise<void> {
    this.#commit ??= this.#send();
    for (const delivery of this.#acked) delivery.commit = this.#commit;
    return this.#commit;
  }

  #add(operation: string): void {
    if (this.#commit) throw invalid('the transaction has been committed');
    this.#operations.push(operation);
  }

  async #send(): Promise<void> {
    if (this.#operations.length === 0) return;
    const traceparent = activeTraceparent();
    const request = {
      body: `{"operations":[${this.#operations.join(',')}]}`,
      headers: { ...(traceparent && { traceparent }) },
    };
    const open = this.#acked.filter((delivery) => !delivery.transaction);
    let committed = false;
    for (const delivery of open) delivery.transaction = 'committing';
    try {
      await this.#transport.retry({ repeatable: false }, async (node, outcomeUnknown) => {
        const { success, reason, error } = await this.#transport.attempt('POST /api/v1/transaction', {
          ...request,
          node,
        });
        // Only an earlier attempt can have stored the ids that were generated here.
        if (success || (reason === 'duplicate' && outcomeUnknown && !this.#hasOwnIds)) return;
        throw new TransactionError(`the transaction was rolled back: ${error ?? reason}`, {
          code: reason ?? 'unknown',
        });
      });
      committed = true;
    } finally {
      for (const delivery of open) delivery.transaction = committed ? 'committed' : undefined;
    }
  }
}

/** Lets a test call a handler, also one that uses a transaction, without a broker. */

import type { Client } from './client.js';
import { checkOptions } from './errors.js';
import { toJson } from './json.js';
import { Delivery, type Message } from './message.js';
import { Transaction } from './transaction.js';
import type { Transport } from './transport.js';
import type { KvOperation, TimerOperation, TransactionRequest } from './wire.js';

/** What a transaction would have applied. */
export interface Commit {
  readonly acked: Message[];
  readonly sent: { queue: string; lane: string; data: unknown }[];
  /** The KV operations of the HTTP API. */
  readonly writes: KvOperation[];
  /** The timer operations of the HTTP API, with the payload decoded. */
  readonly timers: (Omit<TimerOperation, 'payload'> & { payload?: unknown })[];
}

/** A message to call a handler with. */
export function testMessage<T>(data: T, fields: Partial<Omit<Message, 'data'>> = {}): Message<T> {
  const { signal } = new AbortController();
  return {
    id: '',
    queue: '',
    lane: undefined,
    data,
    body: toJson(data),
    attempt: 1,
    attributes: {},
    signal,
    ...fields,
  };
}

/**
 * From now on, the client's transactions commit to the returned list, or throw `error`. They can acknowledge any message.
 * Conditions and guards are not checked.
 */
export function recordTransactions(client: Client, options: { error?: Error } = {}): Commit[] {
  checkOptions('recordTransactions', options, ['error']);
  const commits: Commit[] = [];
  client.transaction = () =>
    new RecordedTransaction((commit) => {
      if (options.error) throw options.error;
      commits.push(commit);
    });
  return commits;
}

class RecordedTransaction extends Transaction {
  readonly #acked: Message[];

  constructor(record: (commit: Commit) => void) {
    const acked: Message[] = [];
    const transport = {
      retry: (_: unknown, attempt: () => unknown) => attempt(),
      attempt(_: unknown, { body }: { body: string }): { success: true } {
        record(toCommit(acked, JSON.parse(body) as TransactionRequest));
        return { success: true };
      },
    };
    super(transport as unknown as Transport);
    this.#acked = acked;
  }

  override ack(message: Message): this {
    super.ack(new Delivery(message, {}));
    this.#acked.push(message);
    return this;
  }

  override guard(): this {
    return this;
  }
}

function toCommit(acked: Message[], { operations, kv = [], timers = [] }: TransactionRequest): Commit {
  const pushes = (operations ?? []).filter(({ type }) => type === 'push');
  return {
    acked,
    sent: pushes.map(({ queue, partition, payload }) => ({ queue: queue ?? '', lane: partition ?? '', data: payload })),
    writes: kv,
    timers: timers.map(({ payload, ...timer }) =>
      payload ? { ...timer, payload: JSON.parse(Buffer.from(payload, 'base64').toString()) as unknown } : timer,
    ),
  };
}

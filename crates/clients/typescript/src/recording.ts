/** Lets a test call a handler, also one that uses a transaction, without a broker. */

import type { Client } from './client.js';
import { type Codec, defaultCodec } from './codec.js';
import { checkOptions } from './errors.js';
import { fromJson } from './from-json.js';
import { JobCall, type JobSendOptions } from './job/call.js';
import type { JobHandle } from './job/handles.js';
import { toJson } from './json.js';
import type { LaneQueue } from './lane-queue.js';
import type { MessageQueue, MessageSendOptions } from './message-queue.js';
import { type BatchMessage, Delivery, type Message } from './message.js';
import type { Middleware } from './middleware.js';
import { Transaction } from './transaction.js';
import type { Transport } from './transport.js';
import type { KvOperation, TimerOperation, TransactionRequest } from './wire.js';

/** What a transaction would have applied. */
export interface Commit {
  readonly acked: Message[];
  /** A send to a message queue object has its group or `''` as `lane`, and the `options` that it was given. A job has its `name`. */
  readonly sent: { queue: string; lane: string; data: unknown; options?: MessageSendOptions; name?: string }[];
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

/** Messages to call a batch handler with. Each keeps what its `fail` was given as `failure`. */
export function testBatch<T>(values: readonly T[]): (BatchMessage<T> & { failure?: unknown })[] {
  return values.map((data) => {
    const message: BatchMessage<T> = {
      ...testMessage(data),
      fail: (failure) => void Object.assign(message, { failure }),
    };
    return message;
  });
}

/**
 * From now on, the client's transactions commit to the returned list, or throw `error`. They can acknowledge any message.
 * Conditions and guards are not checked.
 */
export function recordTransactions(client: Client, options: { error?: Error } = {}): Commit[] {
  checkOptions('recordTransactions', options, ['error']);
  const commits: Commit[] = [];
  client.transaction = () =>
    new RecordedTransaction(client.codec ?? defaultCodec, client.middleware ?? [], (commit) => {
      if (options.error) throw options.error;
      commits.push(commit);
    });
  return commits;
}

class RecordedTransaction extends Transaction {
  readonly #acked: Message[];
  readonly #sendOptions: MessageSendOptions[];

  constructor(codec: Codec, middleware: readonly Middleware[], record: (commit: Commit) => void) {
    const acked: Message[] = [];
    const sendOptions: MessageSendOptions[] = [];
    const transport = {
      codec,
      retry: (_: unknown, attempt: () => unknown) => attempt(),
      attempt(_: unknown, { body }: { body: string }): { success: true } {
        record(toCommit(acked, sendOptions, fromJson(body) as TransactionRequest));
        return { success: true };
      },
    };
    super({ transport: transport as unknown as Transport, middleware });
    this.#acked = acked;
    this.#sendOptions = sendOptions;
  }

  override ack(message: Message): this {
    super.ack(new Delivery(message, {}));
    this.#acked.push(message);
    return this;
  }

  override send<R>(call: JobCall<R>, options?: JobSendOptions): JobHandle<R>;
  override send<T>(queue: LaneQueue<T> | MessageQueue<T> | string, data: T, options?: MessageSendOptions): this;
  override send(target: unknown, data: unknown, options: MessageSendOptions = {}): this | JobHandle {
    const result = super.send(target as MessageQueue, data, options);
    this.#sendOptions.push({ ...(target instanceof JobCall ? (data as JobSendOptions) : options) });
    return result;
  }

  override guard(): this {
    return this;
  }
}

function toCommit(
  acked: Message[],
  sendOptions: MessageSendOptions[],
  { operations, kv = [], timers = [] }: TransactionRequest,
): Commit {
  const sends = (operations ?? []).filter(({ type }) => type !== 'ack');
  return {
    acked,
    sent: sends.map(({ queue, partition, payload, message }, index) => ({
      queue: queue ?? '',
      ...(message
        ? { lane: message.groupId ?? '', data: fromJson(message.body), options: sendOptions[index] }
        : { lane: partition ?? '', data: payload }),
      ...(message?.jobId && { name: message.attributes?.job }),
    })),
    writes: kv,
    timers: timers.map(({ payload, ...timer }) =>
      payload ? { ...timer, payload: fromJson(Buffer.from(payload, 'base64').toString()) } : timer,
    ),
  };
}

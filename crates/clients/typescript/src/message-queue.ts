/** A queue of independent messages, which are deleted when they are acknowledged. */

import { UnavailableError, errorOf, invalid } from './errors.js';
import { Producer, type Sent, type Sink } from './producer.js';
import { type Context, Queue, type QueueInfo, type WorkOptions, toJson, toSeconds } from './queue.js';
import { Router } from './routing.js';
import { activeTraceparent } from './tracing.js';
import type { Transport } from './transport.js';
import type { SendMessage } from './wire.js';
import { MessageSource } from './worker/message-source.js';

const ATTRIBUTES_MAX = 10;

export interface MessageSendOptions {
  /** The FIFO group, which a FIFO queue requires. Its messages are handled in the order of the calls to `send`. */
  group?: string;
  /** The queue stores each id once within five minutes. */
  dedupId?: string;
  /** Standard queues only: the time until the message is delivered, up to 15 minutes. */
  delayMs?: number;
  /** At most 10. */
  attributes?: Record<string, string>;
}

export interface MessageQueueSettings {
  /** Keeps the order within each group. */
  fifo?: boolean;
  /** The queue that gets a message after `maxReceives` attempts. It is created if it does not exist. */
  deadLetterQueue?: string;
  /** The default is 5. It needs `deadLetterQueue`. */
  maxReceives?: number;
  /** The delay after a first failure, which doubles with each further one. The default is none. */
  retryDelayMs?: number;
  /** Where the doubling stops. */
  retryDelayMaxMs?: number;
  /** How long a message is kept. The default is 4 days. */
  retentionMs?: number;
  /** FIFO only: the payload's hash is the default `dedupId`. */
  contentBasedDeduplication?: boolean;
}

export class MessageQueue<T = unknown> extends Queue<T, WorkOptions> {
  readonly #producer: Producer;

  /** @internal */
  constructor(context: Context, name: string) {
    super(context, 'message', name);
    const { transport, buffer } = context;
    this.#producer = new Producer(transport, buffer, new Router(transport, 'message', name), sendSink(transport, name));
  }

  /** Resolves when the message is durable. The queue must exist. */
  async send(data: T, { group, dedupId, delayMs, attributes }: MessageSendOptions = {}): Promise<Sent> {
    const traceparent = activeTraceparent();
    if (traceparent && Object.keys(attributes ?? {}).length < ATTRIBUTES_MAX) attributes = { traceparent, ...attributes };
    const groupId = group?.toString();
    const message: SendMessage = { body: toJson(data), groupId, dedupId, delay: toSeconds('delayMs', delayMs), attributes };
    return this.#producer.send({ json: toJson(message), lane: groupId, repeatable: dedupId !== undefined });
  }

  /** Creates the queue. It throws `ConflictError` if the queue exists with other settings. */
  async create(settings: MessageQueueSettings = {}): Promise<void> {
    const { deadLetterQueue, maxReceives, contentBasedDeduplication } = settings;
    if (maxReceives !== undefined && !deadLetterQueue) throw invalid('maxReceives needs a deadLetterQueue');
    const type = settings.fifo ? 'fifo' : 'standard';
    const delay = toSeconds('retryDelayMs', settings.retryDelayMs);
    const maxDelay = toSeconds('retryDelayMaxMs', settings.retryDelayMaxMs);
    if (maxDelay !== undefined && delay === undefined) throw invalid('retryDelayMaxMs needs a retryDelayMs');
    const retention = toSeconds('retentionMs', settings.retentionMs);
    if (deadLetterQueue) await this.#createDeadLetterQueue(deadLetterQueue, type);
    await this.transport.call('POST /v1/queues', {
      body: {
        name: this.name,
        type,
        retention,
        contentBasedDeduplication,
        redrive: deadLetterQueue ? { deadLetterQueue: `name:${deadLetterQueue}`, maxReceiveCount: maxReceives ?? 5 } : undefined,
        retry: delay === undefined ? undefined : { delay, maxDelay, backoff: 'exponential' },
      },
    });
  }

  async info(): Promise<QueueInfo> {
    const { approximate: counts } = await this.transport.call('GET /v1/queues/{id}', { parameter: this.name });
    if (!counts) throw new UnavailableError('the queue cannot be counted while a partition is down', { code: 'no_leader' });
    return { name: this.name, pending: counts.visible + counts.delayed, inFlight: counts.inFlight, deadLetters: counts.deadLettered };
  }

  /** @internal */
  protected source(leaseSeconds: number): MessageSource {
    return new MessageSource(this.transport, this.name, leaseSeconds);
  }

  /** @internal */
  protected async deadLetterStore(): Promise<{ queue: string; origin?: string }> {
    const { name, redrive } = await this.transport.call('GET /v1/queues/{id}', { parameter: this.name });
    // It may be a dead-letter queue itself.
    if (!redrive) return { queue: name };
    const store = await this.transport.call('GET /v1/queues/{id}', { parameter: redrive.deadLetterQueue });
    return { queue: store.name, origin: name };
  }

  async #createDeadLetterQueue(name: string, type: 'fifo' | 'standard'): Promise<void> {
    try {
      // A dead letter keeps its age, so its queue gets the longest retention.
      await this.transport.call('POST /v1/queues', { body: { name, type, retention: 14 * 24 * 3600 } });
    } catch (error) {
      if ((error as { code?: string }).code !== 'queue_exists') throw error;
    }
  }
}

/**
 * The idempotency key alone makes a retry safe. A generated `dedupId` would override deduplication by content, and would
 * spread one request to a standard queue over all partitions.
 */
function sendSink(transport: Transport, queue: string): Sink {
  return {
    messagesMax: 100,
    async store(messages, requestId, node) {
      const response = await transport.request('POST /v1/queues/{id}/messages', {
        parameter: queue,
        body: `{"messages":[${messages.map((message) => message.json).join(',')}]}`,
        headers: { 'idempotency-key': requestId },
        node,
      });
      return response.messages.map(({ messageId, duplicate, error }) =>
        error ? errorOf(error.code, error.message) : { id: messageId ?? '', duplicate: duplicate ?? false },
      );
    },
  };
}

/** A queue of independent messages, which are deleted when they are acknowledged. */

import { LanewayError, NotFoundError, checkOptions, errorOf, invalid } from './errors.js';
import { type RawJson, toJson } from './json.js';
import { Producer, type Sent, type Sink } from './producer.js';
import { type Context, Queue, WORK_OPTIONS, type WorkOptions, toSeconds } from './queue.js';
import { Router } from './routing.js';
import { activeTraceparent } from './tracing.js';
import type { Transport } from './transport.js';
import type { MessageQueueInfo, QueueSettings, SendMessage } from './wire.js';
import { MessageSource } from './worker/message-source.js';

const ATTRIBUTES_MAX = 10;
const RETENTION_SECONDS_MAX = 14 * 24 * 3600;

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
  /** A queue that has no such limit yet gets 5. It needs `deadLetterQueue`. */
  maxReceives?: number;
  /** The delay after a first failure, which doubles with each further one. The default is none. */
  retryDelayMs?: number;
  /** How long a message is kept. The default is 4 days. */
  retentionMs?: number;
  /** FIFO only: the payload's hash is the default `dedupId`. */
  contentBasedDeduplication?: boolean;
}

export class MessageQueue<T = unknown> extends Queue<T, [options?: WorkOptions]> {
  readonly #producer: Producer;

  /** @internal */
  constructor(context: Context, name: string) {
    super(context, 'message', name);
    const { transport, buffer } = context;
    this.#producer = new Producer(transport, buffer, new Router(transport, 'message', name), sendSink(transport, name));
  }

  /** Resolves when the message is durable. The queue must exist. */
  async send(data: T | RawJson, options: MessageSendOptions = {}): Promise<Sent> {
    checkOptions("a message queue's send", options, ['group', 'dedupId', 'delayMs', 'attributes']);
    const { group, dedupId, delayMs } = options;
    let { attributes } = options;
    const traceparent = activeTraceparent();
    if (traceparent && Object.keys(attributes ?? {}).length < ATTRIBUTES_MAX)
      attributes = { traceparent, ...attributes };
    const groupId = group?.toString();
    const message: SendMessage = {
      body: toJson(data),
      groupId,
      dedupId,
      delay: toSeconds('delayMs', delayMs),
      attributes,
    };
    return this.#producer.send({ json: toJson(message), lane: groupId, repeatable: dedupId !== undefined });
  }

  /** Creates the queue, or changes the given settings of an existing one. `fifo` cannot change. */
  async create(settings: MessageQueueSettings = {}): Promise<void> {
    checkOptions("a message queue's create", settings, [
      'fifo',
      'deadLetterQueue',
      'maxReceives',
      'retryDelayMs',
      'retentionMs',
      'contentBasedDeduplication',
    ]);
    const { fifo, deadLetterQueue, maxReceives, retryDelayMs, retentionMs, contentBasedDeduplication } = settings;
    if (maxReceives !== undefined && !deadLetterQueue) throw invalid('maxReceives needs a deadLetterQueue');
    const existing = await this.info().catch((error: unknown) => {
      if (error instanceof NotFoundError) return undefined;
      throw error;
    });
    const type = (fifo ?? existing?.type === 'fifo') ? 'fifo' : 'standard';
    if (existing) checkType(existing, type);
    const delay = toSeconds('retryDelayMs', retryDelayMs);
    const body: QueueSettings = {
      retention: toSeconds('retentionMs', retentionMs),
      contentBasedDeduplication,
      redrive: deadLetterQueue
        ? {
            deadLetterQueue: `name:${deadLetterQueue}`,
            maxReceiveCount: maxReceives ?? existing?.redrive?.maxReceiveCount ?? 5,
          }
        : undefined,
      retry: delay === undefined ? undefined : { delay, backoff: 'exponential' },
    };
    // A dead letter keeps its age, so its queue gets the longest retention.
    if (deadLetterQueue) await this.#createOrMatch(deadLetterQueue, type, { retention: RETENTION_SECONDS_MAX });
    if (
      !(await this.#createOrMatch(this.name, type, body)) &&
      Object.values(body).some((value) => value !== undefined)
    ) {
      await this.transport.call('PATCH /v1/queues/{id}', { parameter: this.name, body });
    }
  }

  info(): Promise<MessageQueueInfo> {
    return this.transport.call('GET /v1/queues/{id}', { parameter: this.name });
  }

  /** @internal */
  protected source(leaseSeconds: number, options: WorkOptions = {}): MessageSource {
    checkOptions("a message queue's worker", options, WORK_OPTIONS);
    return new MessageSource(this.transport, this.name, leaseSeconds);
  }

  /** @internal */
  protected async deadLetterStore(): Promise<{ queue: string; origin?: string }> {
    const { name, redrive } = await this.info();
    // It may be a dead-letter queue itself.
    if (!redrive) return { queue: name };
    const store = await this.transport.call('GET /v1/queues/{id}', { parameter: redrive.deadLetterQueue });
    return { queue: store.name, origin: name };
  }

  /** Returns false if a queue of this type exists with other settings. */
  async #createOrMatch(name: string, type: MessageQueueInfo['type'], settings: QueueSettings): Promise<boolean> {
    try {
      await this.transport.call('POST /v1/queues', { body: { name, type, ...settings } });
      return true;
    } catch (error) {
      if (!(error instanceof LanewayError) || error.code !== 'queue_exists') throw error;
      checkType(await this.transport.call('GET /v1/queues/{id}', { parameter: name }), type);
      return false;
    }
  }
}

function checkType({ name, type }: MessageQueueInfo, wanted: MessageQueueInfo['type']): void {
  if (type === wanted) return;
  const text = `the queue ${JSON.stringify(name)} exists with fifo: ${type === 'fifo'}, which cannot change`;
  throw new LanewayError(text, { code: 'queue_exists' });
}

/**
 * The idempotency key alone makes a retry safe. A generated `dedupId` would override deduplication by content, and would
 * spread one request to a standard queue over all partitions.
 */
function sendSink(transport: Transport, queue: string): Sink {
  return {
    messagesMax: 100,
    async store(messages, requestId, node) {
      const response = await transport.attempt('POST /v1/queues/{id}/messages', {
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

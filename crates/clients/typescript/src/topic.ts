/** Topics, which copy each message to their subscribers. */

import { LanewayError, checkName, checkOptions, invalid } from './errors.js';
import type { SubscriptionInfo, TopicInfo } from './info.js';
import { type RawJson, toJson } from './json.js';
import { LaneQueue } from './lane-queue.js';
import { sendSink } from './message-queue.js';
import { aroundSend } from './middleware.js';
import { Producer, type Sent } from './producer.js';
import { type Context, listAll } from './queue.js';
import { withTraceparent } from './tracing.js';
import type { Transport } from './transport.js';
import type { PublishMessage } from './wire.js';

type AttributeValue = string | number | bigint;

export interface PublishOptions<Value extends AttributeValue = string> {
  /** What the subscriptions' filters see. Only a number matches a numeric filter. */
  attributes?: Record<string, Value>;
  /** It appears in the envelope. */
  subject?: string;
  /** The lane in a lane queue. A FIFO topic requires it, and keeps the order of the calls to `publish`. */
  group?: string;
  /** A repeat within 5 minutes stores nothing. A FIFO topic without `contentBasedDeduplication` requires it. */
  dedupId?: string;
}

/** It needs `queue` or `url`. */
export interface SubscribeOptions {
  /** A queue of either kind, or the name of a message queue. The queue must exist. */
  // Programs for 0.3 read this as a string, and programs for 0.4 store queues in it. No other type allows both.
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  queue?: any;
  url?: string;
  /** Delivers the message itself instead of a JSON envelope. */
  raw?: boolean;
  /** A filter policy, as in Amazon SNS. */
  filter?: Record<string, unknown>;
  /** The default is `attributes`. */
  filterScope?: 'attributes' | 'body';
  /** The queue that gets undeliverable messages. Without one, the broker keeps them in `TOPIC-dead`. */
  deadLetterQueue?: string;
}

/** Copies each message to the queues and URLs that subscribe. A name that ends in `.fifo` keeps order. */
export class Topic<T = unknown> {
  readonly name: string;
  readonly #context: Context;
  readonly #transport: Transport;
  readonly #producer: Producer;

  /** @internal */
  constructor(context: Context, name: string) {
    const { transport, buffer } = context;
    this.name = checkName("a topic's name", name);
    this.#context = context;
    this.#transport = transport;
    const sink = sendSink(transport, 'POST /v1/topics/{topic}/messages', name);
    this.#producer = new Producer(transport, buffer, undefined, sink);
  }

  /** Creates the topic, or changes the given setting of an existing one. */
  async create(settings: { contentBasedDeduplication?: boolean } = {}): Promise<void> {
    checkOptions("a topic's create", settings, ['contentBasedDeduplication']);
    if (!this.#transport.hasBroker) return;
    try {
      await this.#transport.call('POST /v1/topics', { body: { name: this.name, ...settings } });
    } catch (error) {
      if (!(error instanceof LanewayError) || error.code !== 'topic_exists') throw error;
      await this.#transport.call('PATCH /v1/topics/{topic}', { parameter: this.name, body: settings });
    }
  }

  info(): Promise<TopicInfo> {
    return this.#transport.call('GET /v1/topics/{topic}', { parameter: this.name });
  }

  /** Also deletes its subscriptions and their backlogs. */
  async delete(): Promise<void> {
    await this.#transport.call('DELETE /v1/topics/{topic}', { parameter: this.name }, false);
  }

  /** Resolves when the message is durable. */
  publish(data: T | RawJson, options?: PublishOptions<AttributeValue>): Promise<Sent>;
  // `Parameters` reads the last signature, whose attributes programs take for strings.
  publish(data: T | RawJson, options?: PublishOptions): Promise<Sent>;
  async publish(data: T | RawJson, options: PublishOptions<AttributeValue> = {}): Promise<Sent> {
    checkOptions('publish', options, ['attributes', 'subject', 'group', 'dedupId']);
    const { subject, dedupId } = options;
    const groupId = options.group?.toString();
    const body = this.#transport.codec.encode(data);
    const { attributes: texts, numberAttributes } = splitAttributes(options.attributes);
    return aroundSend(this.#context, { queue: this.name, body, attributes: texts }, (given) => {
      const all = given || numberAttributes ? { ...numberAttributes, ...given } : undefined;
      const attributes = splitAttributes(withTraceparent<AttributeValue>(all));
      const message: PublishMessage = { body, ...attributes, subject, groupId, dedupId };
      return this.#producer.send({
        json: toJson(message),
        lane: groupId,
        repeatable: dedupId !== undefined,
      });
    });
  }

  /** Returns the subscription's id. */
  async subscribe(options: SubscribeOptions): Promise<string> {
    checkOptions('subscribe', options, ['queue', 'url', 'raw', 'filter', 'filterScope', 'deadLetterQueue']);
    const { queue, ...settings } = options as Omit<SubscribeOptions, 'queue'> & { queue?: string | { name: string } };
    const name = typeof queue === 'object' ? queue?.name : queue;
    const body = this.#transport.codec.encode({
      ...settings,
      [queue instanceof LaneQueue ? 'laneQueue' : 'queue']: name,
    });
    return (await this.#transport.call('POST /v1/topics/{topic}/subscriptions', { parameter: this.name, body })).id;
  }

  /** Changes a subscription's filter for later publishes. `null` removes it. The scope stays unless it is given. */
  async setFilter(
    id: string,
    filter: Record<string, unknown> | null,
    options: Pick<SubscribeOptions, 'filterScope'> = {},
  ): Promise<void> {
    checkOptions('setFilter', options, ['filterScope']);
    if (filter === undefined) throw invalid('setFilter needs a filter, or null to remove it');
    const parameter = [this.name, checkName("a subscription's id", id)];
    const body = this.#transport.codec.encode({ filter, ...options });
    await this.#transport.call('PATCH /v1/topics/{topic}/subscriptions/{subscription}', { parameter, body });
  }

  subscriptions(): Promise<SubscriptionInfo[]> {
    return listAll('subscriptions', (query) =>
      this.#transport.call('GET /v1/topics/{topic}/subscriptions', { parameter: this.name, query }),
    );
  }

  async unsubscribe(id: string): Promise<void> {
    const parameter = [this.name, checkName("a subscription's id", id)];
    await this.#transport.call('DELETE /v1/topics/{topic}/subscriptions/{subscription}', { parameter }, false);
  }
}

function splitAttributes(
  attributes: Record<string, AttributeValue> | undefined,
): Pick<PublishMessage, 'attributes' | 'numberAttributes'> {
  const entries = Object.entries(attributes ?? {});
  const isNumber = ([, value]: [string, AttributeValue]): boolean => ['number', 'bigint'].includes(typeof value);
  if (!entries.some(isNumber)) return { attributes: attributes as PublishMessage['attributes'] };
  return {
    attributes: Object.fromEntries(entries.filter((entry) => !isNumber(entry))) as Record<string, string>,
    numberAttributes: Object.fromEntries(entries.filter(isNumber)) as Record<string, number>,
  };
}

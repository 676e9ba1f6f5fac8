/** Messages that the broker sends again and again. */

import { randomUUID } from 'node:crypto';

import { checkName, checkOptions } from './errors.js';
import type { ScheduleInfo } from './info.js';
import { type RawJson, toJson } from './json.js';
import type { Sent } from './producer.js';
import { toSeconds } from './queue.js';
import { encodeRetries } from './retries.js';
import { type MessageSendOptions, checkCost } from './send-options.js';
import type { Transport } from './transport.js';
import type { ScheduleSpec } from './wire.js';

const MESSAGE_OPTIONS = [
  'attributes',
  'group',
  'priority',
  'ttlMs',
  'uniqueKey',
  'keepMs',
  'maxAttempts',
  'backoff',
  'cost',
] as const;

export interface ScheduleSettings extends Pick<MessageSendOptions, (typeof MESSAGE_OPTIONS)[number]> {
  /** A message queue, or with `lane` a lane queue. It must exist. */
  queue: string;
  lane?: string;
  /** Five fields, or six with seconds first, or a name such as `@hourly`. */
  cron?: string;
  /** The time between runs, instead of `cron`. */
  everyMs?: number;
  /** The IANA time zone of `cron`. The default is `UTC`. */
  timeZone?: string;
  /** Which of the runs that an outage has missed are sent after it. The default is `latest`. */
  missed?: 'latest' | 'all' | 'none';
  /** Without it, a paused schedule stays paused. */
  paused?: boolean;
}

/** Sends one message to a queue at each of its times. */
export class Schedule<T = unknown> {
  readonly name: string;
  readonly #transport: Transport;

  /** @internal */
  constructor(transport: Transport, name: string) {
    this.#transport = transport;
    this.name = checkName("a schedule's name", name);
  }

  /** Creates or replaces it. */
  async put(data: T | RawJson, settings: ScheduleSettings): Promise<ScheduleInfo> {
    const known = ['queue', 'lane', 'cron', 'everyMs', 'timeZone', 'missed', 'paused', ...MESSAGE_OPTIONS] as const;
    checkOptions("a schedule's put", settings, known);
    const { attributes, group, priority, ttlMs, uniqueKey, keepMs, maxAttempts, backoff, cost, everyMs, ...rest } =
      settings;
    const ttl = toSeconds('ttlMs', ttlMs);
    const job = {
      keep: toSeconds('keepMs', keepMs),
      cost: checkCost(cost),
      ...encodeRetries({ maxAttempts, backoff }),
    };
    const body = this.#transport.codec.encode(data);
    const message = { body, attributes, groupId: group, priority, ttl, uniqueKey, ...job };
    const every = toSeconds('everyMs', everyMs);
    const paused = rest.paused ?? undefined;
    return await this.#transport.call('PUT /v1/schedules/{name}', {
      parameter: this.name,
      query: paused === undefined ? { keepPaused: true } : {},
      body: toJson({ ...rest, every, paused, message } satisfies ScheduleSpec),
    });
  }

  info(): Promise<ScheduleInfo> {
    return this.#transport.call('GET /v1/schedules/{name}', { parameter: this.name });
  }

  /** Sends the message once more, now. */
  async run(): Promise<Sent> {
    const request = { parameter: this.name, headers: { 'idempotency-key': randomUUID() } };
    const {
      messageId,
      duplicate = false,
      jobId,
    } = await this.#transport.retry({ repeatable: false }, (node) =>
      this.#transport.attempt('POST /v1/schedules/{name}/run', { ...request, node }),
    );
    return { id: messageId, duplicate, ...(jobId && { jobId }) };
  }

  async delete(): Promise<void> {
    await this.#transport.call('DELETE /v1/schedules/{name}', { parameter: this.name }, false);
  }
}

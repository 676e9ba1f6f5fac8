/** Receives from a standard or FIFO message queue. */

import { Delivery } from '../message.js';
import type { Transport } from '../transport.js';
import type { Nack, ReceivedMessage, SettleResponse, SettleResult } from '../wire.js';
import {
  type Batch,
  type Receive,
  type Received,
  type Settlement,
  type Source,
  type Verdict,
  WANT_HINTS,
  mergeVerdicts,
} from './source.js';

const DELAY_SECONDS_MAX = 12 * 3600;

/** The items of one request, and the index of the batch that each belongs to. */
class Items<T> {
  readonly receipts: T[] = [];
  readonly #owners: number[] = [];

  add(owner: number, item: T): void {
    this.receipts.push(item);
    this.#owners.push(owner);
  }

  judge(
    verdicts: Verdict[],
    results: readonly (Omit<SettleResult, 'receipt'> | undefined)[] | null | undefined,
  ): Verdict[] {
    return mergeVerdicts(verdicts, this.#owners, (index) => {
      const result = results?.[index];
      if (result?.ok) return 'ok';
      return result?.error && !result.error.retryable && result.error.code !== 'internal' ? 'lost' : 'retry';
    });
  }
}

export class MessageSource implements Source<string> {
  readonly queue: string;
  readonly leaseMs: number;
  readonly receiveMax = 100;
  readonly delaysRetries = true;
  readonly #transport: Transport;

  constructor(transport: Transport, queue: string, leaseSeconds: number) {
    this.queue = queue;
    this.leaseMs = leaseSeconds * 1000;
    this.#transport = transport;
  }

  weight(batch: Batch<string>): number {
    return (batch.ending ? batch.deliveries.length : batch.completed) - batch.confirmed;
  }

  async receive({ limit, acks, waitMs, signal }: Receive<string>): Promise<Received<string>> {
    const { ack } = encode(acks);
    const { body, text } = await this.#transport.exchange('POST /v1/queues/{id}/receive', {
      parameter: this.queue,
      body: {
        maxMessages: limit,
        visibilityTimeout: this.leaseMs / 1000,
        waitTime: waitMs / 1000,
        ack: ack.receipts.length > 0 ? ack.receipts : undefined,
      },
      headers: WANT_HINTS,
      waitMs,
      signal,
    });
    const deliveries = body.messages.map((message) => this.#delivery(message));
    return {
      deliveries,
      bytes: text.length,
      hints: body.hints,
      verdicts: ack.judge(
        acks.map(() => 'ok'),
        body.acks,
      ),
    };
  }

  /** The requests may arrive in any order: a FIFO message is not delivered while an earlier one is in flight. */
  async settle(settlements: readonly Settlement<string>[]): Promise<Verdict[]> {
    const { ack, release, fail, deadLetter } = encode(settlements);
    const verdicts = settlements.map((): Verdict => 'ok');
    const [transport, parameter] = [this.#transport, this.queue];
    const send = async <T>(
      items: Items<T>,
      request: (body: { receipts: T[] }) => Promise<SettleResponse>,
    ): Promise<void> => {
      if (items.receipts.length > 0) items.judge(verdicts, (await request({ receipts: items.receipts })).results);
    };
    await Promise.all([
      send(ack, (body) => transport.request('POST /v1/queues/{id}/ack', { parameter, body })),
      send(release, (body) => transport.request('POST /v1/queues/{id}/release', { parameter, body })),
      send(fail, (body) => transport.request('POST /v1/queues/{id}/nack', { parameter, body })),
      send(deadLetter, (body) => transport.request('POST /v1/queues/{id}/dead-letter', { parameter, body })),
    ]);
    return verdicts;
  }

  async renew(batches: readonly Batch<string>[], node: number): Promise<Verdict[]> {
    const visibilityTimeout = this.leaseMs / 1000;
    const items = new Items<{ receipt: string; visibilityTimeout: number }>();
    const places: { batch: Batch<string>; index: number }[] = [];
    for (const [owner, batch] of batches.entries()) {
      for (const [index, { receipt }] of batch.deliveries.entries()) {
        if (index < batch.confirmed) continue;
        items.add(owner, { receipt, visibilityTimeout });
        places.push({ batch, index });
      }
    }
    const body = { receipts: items.receipts };
    const { results } = await this.#transport.request('POST /v1/queues/{id}/visibility', {
      parameter: this.queue,
      body,
      node,
    });
    // The ack of a completed message can overtake its renewal, which is no loss of the lease.
    const relevant = places.map(({ batch, index }, at) => (index < batch.completed ? { ok: true } : results[at]));
    return items.judge(
      batches.map(() => 'ok'),
      relevant,
    );
  }

  #delivery({ messageId, body, groupId, receiveCount, attributes, receipt }: ReceivedMessage): Delivery<string> {
    const lane = groupId ?? undefined;
    return new Delivery(
      { id: messageId, queue: this.queue, lane, data: parseJson(body), body, attempt: receiveCount, attributes },
      receipt,
    );
  }
}

function encode(settlements: readonly Settlement<string>[]): {
  ack: Items<string>;
  release: Items<string>;
  fail: Items<Nack>;
  deadLetter: Items<Nack>;
} {
  const items = {
    ack: new Items<string>(),
    release: new Items<string>(),
    fail: new Items<Nack>(),
    deadLetter: new Items<Nack>(),
  };
  for (const [owner, { batch, from, to, ending }] of settlements.entries()) {
    for (const { receipt } of batch.deliveries.slice(from, to)) items.ack.add(owner, receipt);
    if (!ending) continue;
    for (const [at, { receipt }] of batch.deliveries.slice(to).entries()) {
      if (at > 0 || ending.action === 'release') {
        items.release.add(owner, receipt);
      } else {
        const delayMs = ending.action === 'fail' ? ending.delayMs : undefined;
        const delay = delayMs === undefined ? undefined : Math.min(Math.ceil(delayMs / 1000), DELAY_SECONDS_MAX);
        items[ending.action].add(owner, { receipt, error: ending.error, delay });
      }
    }
  }
  return items;
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

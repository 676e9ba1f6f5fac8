/** Confirms the start of a job's last attempt. Until then, the broker gives that attempt back if the lease ends. */

import { once } from 'node:events';
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';

import { LanewayError, textOf } from '../errors.js';
import type { Delivery } from '../message.js';
import { sendSplitting } from '../split.js';
import { type Transport, backoffMs } from '../transport.js';
import { verdictOf } from '../worker/message-source.js';
import type { Verdict } from '../worker/source.js';
import { catchUp } from '../worker/stalls.js';

const RECEIPTS_MAX = 100;

/** Jobs that are confirmed or validated together would otherwise block the event loop one after another. */
export function startHandler(delivery: Delivery<unknown>, handle: () => unknown): unknown {
  if (delivery.confirmStart || delivery.isStarting || catchUp()) return startLater(delivery, handle);
  delivery.start();
  return handle();
}

async function startLater(delivery: Delivery<unknown>, handle: () => unknown): Promise<unknown> {
  if (delivery.confirmStart) await delivery.confirmStart();
  for (let wait = catchUp(); wait; wait = catchUp()) {
    delivery.throwIfCancelled();
    // A middleware can call the handler more than once.
    delivery.isStarting = !delivery.hasStarted;
    await wait;
  }
  if (delivery.isStarting) delivery.throwIfCancelled();
  delivery.start();
  return handle();
}

export class Starts {
  readonly #transport: Transport;
  readonly #queue: string;
  /** The request that the jobs of this turn of the event loop share. */
  #next: { readonly receipts: string[]; readonly verdicts: Promise<Verdict[]> } | undefined;

  constructor(transport: Transport, queue: string) {
    this.#transport = transport;
    this.#queue = queue;
  }

  /** Retries while the lease lasts. If it throws, the delivery is cancelled, and its handler must not run. */
  async confirm(delivery: Delivery<string>): Promise<void> {
    delivery.throwIfCancelled();
    delivery.isStarting = true;
    const cancelled = once(delivery.signal, 'abort');
    for (let failures = 0; ; failures++) {
      const verdict = await Promise.race([this.#attempt(delivery.receipt), cancelled]);
      if (verdict === 'lost') delivery.cancel(new LanewayError('the lease has ended', { code: 'lease_lost' }));
      if (verdict === 'retry') await sleep(backoffMs(failures), undefined, { ref: false });
      delivery.throwIfCancelled();
      if (verdict === 'ok') return;
    }
  }

  async #attempt(receipt: string): Promise<Verdict> {
    if (!this.#next || this.#next.receipts.length === RECEIPTS_MAX) {
      const receipts: string[] = [];
      this.#next = { receipts, verdicts: this.#send(receipts) };
    }
    const index = this.#next.receipts.push(receipt) - 1;
    return (await this.#next.verdicts)[index] ?? 'retry';
  }

  async #send(receipts: readonly string[]): Promise<Verdict[]> {
    await nextTurn();
    this.#next = undefined;
    try {
      return await sendSplitting(receipts, async (part) => {
        const request = { parameter: this.#queue, body: { receipts: [...part] } };
        return (await this.#transport.request('POST /v1/queues/{id}/start', request)).results.map(verdictOf);
      });
    } catch (error) {
      if (error instanceof LanewayError && error.retryable) return receipts.map(() => 'retry');
      this.#transport.warn(`queue ${JSON.stringify(this.#queue)}: cannot confirm the start of a job: ${textOf(error)}`);
      return receipts.map(() => 'lost');
    }
  }
}

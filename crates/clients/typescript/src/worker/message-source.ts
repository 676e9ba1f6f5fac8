/** Receives from a standard or FIFO message queue. */

import { type LanewayError, textOf } from '../errors.js';
import { fromJson } from '../from-json.js';
import { Delivery } from '../message.js';
import { remember } from '../remember.js';
import { isTooLarge, mayBeOneItem, sendSplitting } from '../split.js';
import type { Transport } from '../transport.js';
import type {
  DeliveryLog,
  JobSleep,
  Routes,
  Nack,
  ReleaseRequest,
  ReceivedJob,
  ReceivedMessage,
  SettleResponse,
  SettleResult,
  VisibilityChange,
} from '../wire.js';
import { sendWithDetails } from './details.js';
import { canDeadLetter, isLastFailure } from './fate.js';
import { identify } from './identity.js';
import { countLines, hasNewLines, logOf, sendWithLogs } from './job-log.js';
import { LostReceives } from './lost-receives.js';
import {
  type Batch,
  REQUEST_WEIGHT_MAX,
  type Receive,
  type Received,
  type Settlement,
  type Source,
  type Verdict,
  WANT_HINTS,
  mergeVerdicts,
} from './source.js';
import { TUNING } from './tuning.js';

const DELAY_SECONDS_MAX = 12 * 3600;
const WAITS_MAX = 1_000;
/** For a job whose result or sleep was refused, in a queue without a dead-letter queue. */
const REFUSED_DELAY_SECONDS = 60;
/** Keeps the results and logs in one request to a few megabytes. */
const RESULT_CHARS_PER_WEIGHT = TUNING.resultBytesMax / REQUEST_WEIGHT_MAX;
/** How long a job's failure waits for a renewal with earlier progress, whose node may hang. */
const STALE_PROGRESS_WAIT_MS = 5_000;
/** After so many retries of a job's last progress, its outcome goes without it. */
const PROGRESS_RETRIES_MAX = 3;
/** An item with one of these errors has kept its lease, although the broker may not call them retryable. */
const TRANSIENT_CODES = ['internal', 'storage_full', 'limit_reached'];
/** A receive may get these for its results or its prefetch alone. */
const REFUSED_STATUSES = [400, 413, 429, 507];
/** After such a refusal, receives have neither for this long. */
const PLAIN_RECEIVES_MS = 10_000;

type Release = ReleaseRequest['receipts'][number];
type Renewal = { delivery: Delivery<string>; progress: string | undefined; log: DeliveryLog | undefined };
type Sleeper = { item: JobSleep; job: ReceivedJob | undefined };

/** The items of one request, and the index of the batch that each belongs to. */
class Items<T> {
  readonly receipts: T[] = [];
  readonly #owners: number[] = [];
  readonly #onVerdict: ((item: T, verdict: Verdict) => void) | undefined;

  constructor(onVerdict?: (item: T, verdict: Verdict) => void) {
    this.#onVerdict = onVerdict;
  }

  add(owner: number, item: T): void {
    this.receipts.push(item);
    this.#owners.push(owner);
  }

  judgeAll(verdicts: Verdict[], verdict: Verdict): void {
    mergeVerdicts(verdicts, this.#owners, () => verdict);
  }

  judge(
    verdicts: Verdict[],
    results: readonly (Omit<SettleResult, 'receipt'> | undefined)[] | null | undefined,
  ): Verdict[] {
    return mergeVerdicts(verdicts, this.#owners, (index) => {
      const verdict = verdictOf(results?.[index]);
      this.#onVerdict?.(this.receipts[index] as T, verdict);
      return verdict;
    });
  }
}

export function verdictOf(result: Omit<SettleResult, 'receipt'> | undefined): Verdict {
  if (result?.ok) return 'ok';
  return result?.error && !result.error.retryable && !TRANSIENT_CODES.includes(result.error.code) ? 'lost' : 'retry';
}

export class MessageSource implements Source<string> {
  readonly queue: string;
  readonly leaseMs: number;
  readonly receiveMax = 100;
  readonly delaysRetries = true;
  readonly #transport: Transport;
  readonly identity: Record<string, string>;
  readonly #lost = new LostReceives();
  #plainUntil = 0;
  /** The progress that each renewal in flight carries, and when it was sent. */
  readonly #progressInFlight = new Map<Map<Delivery<string>, string>, number>();
  /** The queue's limit, which is infinite without a dead-letter queue, or nothing if it cannot be read. */
  readonly #attemptLimit = remember(() =>
    this.#transport.request('GET /v1/queues/{id}', { parameter: this.queue }).then(
      ({ redrive }) => redrive?.maxReceiveCount ?? Infinity,
      () => undefined,
    ),
  );

  constructor(transport: Transport, queue: string, leaseSeconds: number, concurrency: number) {
    this.queue = queue;
    this.leaseMs = leaseSeconds * 1000;
    this.#transport = transport;
    this.identity = identify(concurrency);
  }

  get takesResults(): boolean {
    return performance.now() >= this.#plainUntil;
  }

  get hasLostReceives(): boolean {
    return this.#lost.mayHoldMessages;
  }

  weight(batch: Batch<string>): number {
    let weight = (batch.ending ? batch.deliveries.length : batch.completed) - batch.confirmed;
    for (let at = batch.confirmed; at < batch.completed + (batch.ending ? 1 : 0); at++) {
      const delivery = batch.deliveries[at];
      weight += Math.floor(((delivery?.result?.length ?? 0) + (delivery?.log?.bytes ?? 0)) / RESULT_CHARS_PER_WEIGHT);
    }
    return weight;
  }

  async receive(receive: Receive<string>, headers?: Record<string, string>): Promise<Received<string>> {
    const { acks, prefetch, waitMs, node, signal } = receive;
    const { ack } = encode(acks);
    const hasLogs = ack.receipts.some(({ log }) => log);
    const hasResults = hasLogs || ack.receipts.some(({ result, charge }) => (result ?? charge) !== undefined);
    const json = JSON.stringify({
      maxMessages: receive.limit,
      onePerGroup: receive.onePerGroup || undefined,
      visibilityTimeout: this.leaseMs / 1000,
      waitTime: waitMs / 1000,
      ack: ack.receipts.length > 0 && !hasResults ? ack.receipts.map(({ receipt }) => receipt) : undefined,
      prefetch,
    } satisfies Routes['POST /v1/queues/{id}/receive']['body']);
    try {
      const { body, text } = await sendWithLogs(hasLogs, (withLogs) =>
        this.#lost.track((ids) =>
          this.#transport.exchange('POST /v1/queues/{id}/receive', {
            parameter: this.queue,
            body: hasResults ? `${json.slice(0, -1)},"results":[${ackItems(ack.receipts, withLogs).join()}]}` : json,
            headers: { ...WANT_HINTS, ...this.identity, ...headers, ...ids },
            waitMs,
            node,
            signal,
          }),
        ),
      );
      const { hints } = body;
      if (hints && !this.takesResults) hints.mayPrefetchJobs = false;
      // The retry goes to `#ack`, which fails a job whose result is too large.
      const results = body.acks?.map((result) => (result.error?.code === 'payload_too_large' ? undefined : result));
      const verdicts = ack.judge(Array<Verdict>(acks.length).fill('ok'), results);
      return {
        deliveries: body.messages.map((message) => this.#delivery(message, hints?.takesCosts)),
        bytes: text.length,
        hints,
        verdicts,
      };
    } catch (error) {
      if (!(hasResults || prefetch) || !REFUSED_STATUSES.includes((error as LanewayError).status ?? 0)) throw error;
      this.#plainUntil = performance.now() + PLAIN_RECEIVES_MS;
      return { deliveries: [], bytes: 0, verdicts: [] };
    }
  }

  /** The next attempt resumes from the last progress, so a failure is put off while earlier progress can overwrite it. */
  async settle(settlements: readonly Settlement<string>[], judge: (error: unknown) => Verdict): Promise<Verdict[]> {
    const due = await this.#saveProgress(
      settlements.filter(({ batch, to, ending }) => {
        const delivery = batch.deliveries[to];
        return !(ending && delivery && this.#hasStaleRenewal(delivery));
      }),
    );
    const verdicts = await this.#settleNow(due, judge);
    let next = 0;
    return settlements.map((settlement) => (settlement === due[next] ? (verdicts[next++] ?? 'retry') : 'retry'));
  }

  #hasStaleRenewal(delivery: Delivery<string>): boolean {
    if (delivery.progress === undefined) return false;
    for (const [sent, sentAt] of this.#progressInFlight) {
      const isStale = sent.has(delivery) && sent.get(delivery) !== delivery.progress;
      if (isStale && performance.now() < sentAt + STALE_PROGRESS_WAIT_MS) return true;
    }
    return false;
  }

  /** The other requests may overtake the acks: a FIFO message is not delivered while an earlier one is in flight. */
  async #settleNow(settlements: readonly Settlement<string>[], judge: (error: unknown) => Verdict): Promise<Verdict[]> {
    const { ack, release, sleep, fail, deadLetter } = encode(settlements);
    const verdicts = settlements.map((): Verdict => 'ok');
    const [transport, parameter] = [this.#transport, this.queue];
    const send = async <T>(
      items: Items<T>,
      request: (body: { receipts: T[] }) => Promise<SettleResponse>,
    ): Promise<void> => {
      if (items.receipts.length === 0) return;
      const sendPart = async (part: readonly T[]): Promise<SettleResult[]> =>
        (await request({ receipts: [...part] })).results;
      await sendSplitting(items.receipts, sendPart, mayBeOneItem).then(
        (results) => items.judge(verdicts, results),
        (error) => items.judgeAll(verdicts, judge(error)),
      );
    };
    const sendFailures = (items: Items<Nack>, route: `POST /v1/queues/{id}/${'nack' | 'dead-letter'}`): Promise<void> =>
      send(items, (body) =>
        sendWithDetails(body.receipts, body.receipts.length > 1, (receipts) =>
          post(receipts, (body) => transport.request(route, { parameter, body })),
        ),
      );
    const acked = send(ack, ({ receipts }) => this.#ack(receipts));
    await Promise.all([
      send(release, ({ receipts }) =>
        post(receipts, (body) => transport.request('POST /v1/queues/{id}/release', { parameter, body })),
      ),
      send(sleep, ({ receipts }) => this.#sleep(receipts)),
      sendFailures(fail, 'POST /v1/queues/{id}/nack'),
      // Only the first unsettled message of a FIFO group can become a dead letter.
      acked.then(() => sendFailures(deadLetter, 'POST /v1/queues/{id}/dead-letter')),
    ]);
    await this.#reportLastFailures(settlements.filter((_, at) => verdicts[at] !== 'retry'));
    return verdicts;
  }

  async renew(batches: readonly Batch<string>[], node: number): Promise<Verdict[]> {
    const items = new Items<Delivery<string>>();
    const places: { batch: Batch<string>; index: number; progress: string | undefined; lines: number }[] = [];
    const sent = new Map<Delivery<string>, string>();
    for (const [owner, batch] of batches.entries()) {
      for (const [index, delivery] of batch.deliveries.entries()) {
        if (index < batch.confirmed) continue;
        items.add(owner, delivery);
        if (delivery.progress !== undefined) sent.set(delivery, delivery.progress);
        // Progress that an earlier renewal can overwrite does not count as stored.
        const progress = this.#hasStaleRenewal(delivery) ? undefined : delivery.progress;
        places.push({ batch, index, progress, lines: countLines(delivery) });
      }
    }
    if (sent.size > 0) this.#progressInFlight.set(sent, performance.now());
    const results = await this.#extend(items.receipts, node).finally(() => this.#progressInFlight.delete(sent));
    for (const [at, { batch, index, progress, lines }] of places.entries()) {
      const delivery = batch.deliveries[index];
      if (!delivery || !results[at]?.ok) continue;
      if (delivery.progress === progress) delivery.progress = undefined;
      delivery.linesSent = lines;
    }
    // An ack or a transaction can overtake a message's renewal, which is no loss of the lease.
    const relevant = places.map(({ batch, index }, at) =>
      index < batch.completed || batch.deliveries[index]?.transaction ? { ok: true } : results[at],
    );
    return items.judge(
      batches.map(() => 'ok'),
      relevant,
    );
  }

  /** A job whose result alone is refused by a proxy or the broker fails. */
  async #ack(deliveries: readonly Delivery<string>[]): Promise<SettleResponse> {
    const tooLarge = ({ result = '' }: Delivery<string>, why: string): string =>
      `payload_too_large: the result of ${Buffer.byteLength(result)} bytes ${why}`;
    const fail = (delivery: Delivery<string>, error: string): Promise<SettleResult> => {
      delivery.onAck?.(false);
      return this.#failRefused(
        delivery.job,
        { receipt: delivery.receipt, log: logOf(delivery), charge: delivery.charge },
        error,
      );
    };
    try {
      const hasLogs = deliveries.some(({ log }) => log);
      const { results } = await sendWithLogs(hasLogs, (withLogs) => {
        const request = { parameter: this.queue, body: receiptsBody(ackItems(deliveries, withLogs)) };
        return this.#transport.request('POST /v1/queues/{id}/ack', request);
      });
      for (const [at, delivery] of deliveries.entries()) {
        const error = results[at]?.error;
        if (error?.code === 'payload_too_large')
          results[at] = await fail(delivery, tooLarge(delivery, `was refused: ${error.message}`));
      }
      return { results };
    } catch (thrown) {
      const [delivery] = deliveries;
      if (!mayBeOneItem(thrown) || deliveries.length > 1 || delivery?.result === undefined) throw thrown;
      const error = isTooLarge(thrown)
        ? tooLarge(delivery, 'got HTTP status 413')
        : `the broker refused the result: ${textOf(thrown)}`;
      return { results: [await fail(delivery, error)] };
    }
  }

  async #sleep(sleepers: Sleeper[]): Promise<SettleResponse> {
    const receipts = sleepers.map(({ item }) => item);
    const { results } = await post(receipts, (body) =>
      this.#transport.request('POST /v1/queues/{id}/sleep', { parameter: this.queue, body }),
    );
    for (const [at, { receipt, log, charge }] of receipts.entries()) {
      const error = results[at]?.error;
      if (error?.code !== 'invalid_request' && error?.code !== 'payload_too_large') continue;
      results[at] = await this.#failRefused(
        sleepers[at]?.job,
        { receipt, log, charge },
        `cannot sleep: ${error.message}`,
      );
    }
    return { results };
  }

  /** Another attempt would only be refused again. */
  async #failRefused(
    job: ReceivedJob | undefined,
    item: Pick<Nack, 'receipt' | 'log' | 'charge'>,
    error: string,
  ): Promise<SettleResult> {
    this.#transport.warn(`queue ${JSON.stringify(this.queue)}: job ${job?.id} failed with ${error}`);
    const delay = canDeadLetter(job, (await this.#attemptLimit()) !== Infinity) ? undefined : REFUSED_DELAY_SECONDS;
    const { results } = await post([{ ...item, error, delay }], (body) =>
      this.#transport.request(`POST /v1/queues/{id}/${delay ? 'nack' : 'dead-letter'}`, {
        parameter: this.queue,
        body,
      }),
    );
    return results[0] as SettleResult;
  }

  #extend(deliveries: readonly Delivery<string>[], node?: number): Promise<SettleResult[]> {
    const renewals = deliveries.map((delivery) => ({
      delivery,
      progress: delivery.progress,
      log: hasNewLines(delivery) ? logOf(delivery) : undefined,
    }));
    return sendSplitting(renewals, (part) => this.#sendRenewals(part, node), mayBeOneItem);
  }

  /** Progress that is refused alone is dropped, because it must not cost its job the lease. */
  async #sendRenewals(renewals: readonly Renewal[], node: number | undefined): Promise<SettleResult[]> {
    try {
      const hasLogs = renewals.some(({ log }) => log);
      return await sendWithLogs(hasLogs, async (withLogs) => {
        const body = receiptsBody(
          renewals.map((each) => withLog(this.#renewal(each), withLogs ? each.log : undefined)),
        );
        const request = { parameter: this.queue, body, node, headers: this.identity };
        return (await this.#transport.request('POST /v1/queues/{id}/visibility', request)).results;
      });
    } catch (error) {
      const [renewal] = renewals;
      if (!mayBeOneItem(error) || renewals.length > 1 || renewal?.progress === undefined) throw error;
      const job = `queue ${JSON.stringify(this.queue)}: job ${renewal.delivery.job?.id}`;
      this.#transport.warn(`${job} runs on without its latest progress: ${textOf(error)}`);
      return this.#sendRenewals([{ ...renewal, progress: undefined }], node);
    }
  }

  /** The response to a nack does not say whether it made a dead letter. */
  async #reportLastFailures(settlements: readonly Settlement<string>[]): Promise<void> {
    for (const { batch, to, ending } of settlements) {
      const delivery = batch.deliveries[to];
      if (!ending || !delivery?.onDeadLetter) continue;
      const isLast = isLastFailure({ number: delivery.attempt, job: delivery.job }, ending, await this.#attemptLimit());
      // The broker gives an unknown job more deliveries.
      if (ending.action === 'fail' && ending.reason === 'unknownJob') {
        if (delivery.job ? isLast !== false && (await this.#hasFailed(delivery.job)) : isLast)
          delivery.onDeadLetter?.(true);
      } else if (isLast) delivery.onDeadLetter?.(true);
      // Reporting each failure of a job is better than missing its last.
      else if (isLast === undefined && delivery.attributes.job !== undefined) delivery.onDeadLetter?.(false);
    }
  }

  async #hasFailed(job: ReceivedJob): Promise<boolean> {
    const status = await this.#transport.request('GET /v1/jobs/{id}', { parameter: job.id }).catch(() => undefined);
    return status?.state === 'failed';
  }

  /** Returns JSON text, because parsing the progress would round its large integers. */
  #renewal({ delivery: { receipt }, progress }: Renewal): string {
    const json = JSON.stringify({ receipt, visibilityTimeout: this.leaseMs / 1000 } satisfies VisibilityChange);
    return progress === undefined ? json : `${json.slice(0, -1)},"progress":${progress}}`;
  }

  /** Stores the last progress while its receipt is live, and returns the settlements that can go now. */
  async #saveProgress(settlements: Settlement<string>[]): Promise<Settlement<string>[]> {
    const unsaved = settlements
      .flatMap(({ batch, from, to, ending }) => batch.deliveries.slice(from, ending ? to + 1 : to))
      .filter(({ progress }) => progress !== undefined);
    if (unsaved.length === 0) return settlements;
    const results = await this.#extend(unsaved).catch(() => []);
    const retried = unsaved.filter(
      (delivery, at) => verdictOf(results[at]) === 'retry' && delivery.progressFailures++ < PROGRESS_RETRIES_MAX,
    );
    return settlements.filter(({ batch }) => !batch.deliveries.some((delivery) => retried.includes(delivery)));
  }

  #delivery(
    { messageId, body, groupId, receiveCount, attributes, receipt, job }: ReceivedMessage,
    takesCosts: boolean | undefined,
  ): Delivery<string> {
    const lane = groupId ?? undefined;
    return new Delivery(
      {
        id: messageId,
        queue: this.queue,
        lane,
        data: this.#decode(body),
        body,
        attempt: receiveCount,
        attributes,
        job: job ?? undefined,
        keepsLog: Boolean(job),
        takesCosts,
      },
      receipt,
    );
  }

  #decode(body: string): unknown {
    try {
      return fromJson(body);
    } catch {
      return undefined;
    }
  }
}

function encode(settlements: readonly Settlement<string>[]): {
  ack: Items<Delivery<string>>;
  release: Items<Release>;
  sleep: Items<Sleeper>;
  fail: Items<Nack>;
  deadLetter: Items<Nack>;
} {
  const items = {
    ack: new Items<Delivery<string>>((delivery, verdict) => {
      if (verdict !== 'retry') delivery.onAck?.(verdict === 'ok');
    }),
    release: new Items<Release>(),
    sleep: new Items<Sleeper>(),
    fail: new Items<Nack>(),
    deadLetter: new Items<Nack>(),
  };
  settlements.forEach(({ batch, from, to, ending }, owner) => {
    for (const delivery of batch.deliveries.slice(from, to)) {
      if (delivery.transaction !== 'committed') items.ack.add(owner, delivery);
    }
    if (!ending) return;
    const [delivery, ...later] = batch.deliveries.slice(to);
    if (!delivery) return;
    const { receipt, charge } = delivery;
    const log = logOf(delivery);
    switch (ending.action) {
      case 'release': {
        const delay = ending.deferMs ? Math.ceil(ending.deferMs / 1000) : undefined;
        const interrupted = (delivery.job && ending.interrupted) || undefined;
        const isPlain = !(delay || log || interrupted) && charge === undefined;
        items.release.add(owner, isPlain ? receipt : { receipt, delay, log, interrupted, charge });
        break;
      }
      case 'sleep': {
        // The run that one of these starts reaches the others again.
        const waits = ending.waits?.slice(0, WAITS_MAX);
        const item = { receipt, delay: Math.ceil(ending.delayMs / 1000), waits, log, charge };
        items.sleep.add(owner, { item, job: delivery.job });
        break;
      }
      case 'fail': {
        const { error, reason, details } = ending;
        const pause = (ending.pause && delivery.takesCosts) || undefined;
        const delayMs = pause ? ending.delayMs || 1 : ending.delayMs;
        const delay = delayMs && Math.min(Math.ceil(delayMs / 1000), DELAY_SECONDS_MAX);
        items.fail.add(owner, { receipt, error, reason, delay, pause, log, charge, ...details });
        break;
      }
      case 'deadLetter':
        items.deadLetter.add(owner, { receipt, error: ending.error, log, charge, ...ending.details });
        break;
      default:
        ending satisfies never;
    }
    for (const other of later) items.release.add(owner, other.receipt);
  });
  return items;
}

function ackItems(deliveries: readonly Delivery<string>[], withLogs: boolean): string[] {
  return deliveries.map((delivery) => {
    const [receipt, log] = [JSON.stringify(delivery.receipt), withLogs ? logOf(delivery) : undefined];
    const result = delivery.result === undefined ? '' : `,"result":${delivery.result}`;
    const charge = delivery.charge === undefined ? '' : `,"charge":${delivery.charge}`;
    return result || charge || log ? withLog(`{"receipt":${receipt}${result}${charge}}`, log) : receipt;
  });
}

function withLog(json: string, log: DeliveryLog | undefined): string {
  return log ? `${json.slice(0, -1)},"log":${JSON.stringify(log)}}` : json;
}

function post<T extends Release>(
  items: T[],
  send: (body: { receipts: T[] }) => Promise<SettleResponse>,
): Promise<SettleResponse> {
  const hasLog = (item: T): item is T & object => typeof item === 'object' && Boolean(item.log);
  return sendWithLogs(items.some(hasLog), (withLogs) =>
    send({ receipts: withLogs ? items : items.map((item) => (hasLog(item) ? { ...item, log: undefined } : item)) }),
  );
}

function receiptsBody(items: readonly string[]): string {
  return `{"receipts":[${items.join()}]}`;
}

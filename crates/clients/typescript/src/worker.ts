/** Runs a handler for the messages of one queue. */

import { AsyncResource } from 'node:async_hooks';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { inspect } from 'node:util';

import {
  AuthError,
  DeadLetter,
  Interrupted,
  LanewayError,
  Postpone,
  RetryAfter,
  Sleep,
  UnavailableError,
  textOf,
} from './errors.js';
import type { Log } from './logger.js';
import type { Delivery, Handler } from './message.js';
import { LONG_POLL_LATE_MS } from './one-address.js';
import { isTooLarge } from './split.js';
import { callTraced } from './tracing.js';
import { type Transport, backoffMs } from './transport.js';
import { Batcher, type BatcherHost, type Batching } from './worker/batcher.js';
import { awaitCommit, withTimeout } from './worker/calls.js';
import { detailsOf, originalOf } from './worker/details.js';
import { reidentify } from './worker/identity.js';
import { Leases, TICK_MS } from './worker/leases.js';
import { Planner, type ReceiveRequest, type Request } from './worker/planner.js';
import { Prefetch } from './worker/prefetch.js';
import { Settler } from './worker/settler.js';
import { type Batch, type Ending, type Received, type Source, toBatches } from './worker/source.js';
import { TUNING } from './worker/tuning.js';

/** The worker receives no more while this many batches wait for an ack or a `RetryAfter`. */
const UNSETTLED_MAX = 10_000;
/** A prefetched message that has not started after this time goes back, so that another worker can take it. */
const HOLD_MS_MAX = 5_000;
/** Handlers that never wait for I/O would otherwise keep timers, signals and responses from being processed. */
const TURN_MS_MAX = 20;
/** A poll gets this time to respond before a stop aborts it, because a broker before 0.6 ignores lost receives. */
const POLL_GRACE_MS = 250;
/** The time after the last handler, or after the shutdown timeout, for the last acks. */
const FLUSH_MS = 10_000;
/** How long a stop retries the report of its lost receives. It covers a failover, and delays a stop in an outage. */
const REPORT_MS = 3_000;
const WARN_INTERVAL_MS = 10_000;
const RETRY_DELAY_MS_MAX = 60_000;
const ERROR_CHARS_MAX = 1_024;
const NO_SLEEP = 'cannot sleep: only a job of a standard queue can';
const RELEASE: Ending = { action: 'release' };

/** Consumes one queue. It does not handle signals. */
export interface Worker {
  /** Resolves once the worker has stopped. It rejects with an error that a retry cannot fix, such as a revoked key. */
  run(): Promise<void>;
  /** Stops receiving, lets running handlers finish, and returns the other messages without using an attempt. */
  stop(): void;
}

/** What a queue's `worker`, `batchWorker` and `jobWorker` return. */
export interface AdjustableWorker extends Worker {
  /** Changes how many handlers run at once, from 1 to 10,000. Lowering it interrupts none. */
  setConcurrency(concurrency: number): void;
}

/**
 * Hears how each call of the handler ended, instead of the worker's warnings about that. A handler that returned has
 * `succeeded` once the broker accepts its ack, and is `unconfirmed` if the worker gives up on getting a response.
 */
export type Observer = (
  delivery: Delivery<unknown>,
  outcome: Ending | 'succeeded' | 'cancelled' | 'unconfirmed',
  ms: number,
) => void;

export interface WorkerSettings {
  readonly concurrency: number;
  readonly prefetch: number | undefined;
  readonly retryDelayMs: number;
  readonly timeoutMs: number | undefined;
  readonly shutdownTimeoutMs: number;
  /** @internal */
  readonly log: Log;
  readonly observe: Observer | undefined;
}

export class QueueWorker<R> implements Worker {
  readonly #transport: Transport;
  readonly #source: Source<R>;
  readonly #handler: Handler | Batcher<R>;
  readonly #settings: WorkerSettings;
  readonly #prefetch: Prefetch;
  readonly #settler: Settler<R>;
  readonly #leases: Leases<R>;
  readonly #ready = new Set<Batch<R>>();
  readonly #running = new Set<Batch<R>>();
  /** A lane can come again while a handler that lost its lease is still running. */
  readonly #runningLanes = new Set<string>();
  /** For the observer: the handlers that have returned and wait for their ack, with their times. */
  readonly #unacked = new Map<Delivery<R>, number>();
  /** The messages of ready and running batches that are not finished. */
  #unfinished = 0;
  readonly #planner: Planner;
  /** The requests in flight. A stop aborts the polls among them. */
  readonly #open = new Map<Request, AbortController | undefined>();
  /** Counts the calls of the handler that have ended. */
  #handled = 0;
  #stallTimer: NodeJS.Timeout | undefined;
  /** Those of the last receive that returned messages. */
  #hints: Received<R>['hints'];
  #receiveFailures = 0;
  #receiveAt = 0;
  #turnAt = 0;
  #tickedAt = 0;
  #warnedAt = -Infinity;
  #wasOutage = false;
  #scheduled = false;
  #stoppedAt: number | undefined;
  #flushUntil = Infinity;
  #reportUntil = Infinity;
  #fatal: Error | undefined;
  #finish: (() => void) | undefined;
  /** The asynchronous context of the caller of `run`. */
  #scope!: AsyncResource;

  constructor(transport: Transport, source: Source<R>, handler: Handler | Batching, settings: WorkerSettings) {
    this.#transport = transport;
    this.#source = source;
    this.#handler = typeof handler === 'function' ? handler : new Batcher(handler, this.#batcherHost());
    this.#settings = settings;
    const batchSize = typeof handler === 'function' ? undefined : handler.size;
    this.#prefetch = new Prefetch(settings.concurrency, source.receiveMax, settings.prefetch, batchSize);
    this.#planner = new Planner(this.#prefetch);
    const lost = (batch: Batch<R>): void => this.#cancel(batch, 'lease_lost', 'the lease has ended');
    const failed = (error: unknown): boolean => this.#noteError(error);
    this.#leases = new Leases(transport, source, { lost, failed });
    this.#settler = new Settler(source, {
      lost,
      failed,
      settled: (batch) => {
        this.#leases.delete(batch);
        if (this.#unacked.size > 0) for (const delivery of batch.deliveries) this.#observeAck(delivery, 'unconfirmed');
      },
      wake: () => this.#schedule(),
    });
  }

  async run(): Promise<void> {
    this.#scope = new AsyncResource('LanewayWorker');
    this.#tickedAt = performance.now();
    const timer = setInterval(() => this.#tick(), TICK_MS);
    await new Promise<void>((resolve) => {
      this.#finish = resolve;
      this.#schedule();
    });
    this.#finish = undefined;
    clearInterval(timer);
    clearTimeout(this.#stallTimer);
    this.#settler.close();
    for (const delivery of this.#unacked.keys()) this.#observeAck(delivery, 'unconfirmed');
    if (this.#fatal) throw this.#fatal;
  }

  stop(): void {
    if (this.#stoppedAt !== undefined) return;
    this.#stoppedAt = performance.now();
    for (const batch of this.#leases.batches()) this.#giveBack(batch);
    this.#schedule();
  }

  setConcurrency(concurrency: number): void {
    this.#prefetch.concurrency = concurrency;
    reidentify(this.#source.identity, concurrency);
    this.#schedule();
  }

  /** Runs `pump` once the handlers of this turn are done, so that their acks travel together. */
  #schedule(): void {
    if (this.#scheduled) return;
    this.#scheduled = true;
    setImmediate(() => {
      this.#scheduled = false;
      if (this.#finish) this.#pump();
    });
  }

  #pump(): void {
    this.#turnAt = performance.now();
    this.#startHandlers();
    for (let request = this.#plan(); request; request = this.#plan()) void this.#start(request);
    if (this.#stoppedAt === undefined || [...this.#open.keys()].some(({ kind }) => kind !== 'settle')) return;
    if (this.#source.hasLostReceives && !this.#fatal && this.#turnAt < this.#reportUntil) this.#reportLostReceives();
    else if (this.#leases.size + this.#running.size === 0) this.#finish?.();
  }

  /** An aborted poll may have leased messages. Only a receive can report it, and what that gets is given back. */
  #reportLostReceives(): void {
    const isFirst = this.#reportUntil === Infinity;
    if (isFirst) this.#reportUntil = this.#turnAt + REPORT_MS;
    if (isFirst || this.#turnAt >= this.#receiveAt) void this.#start({ kind: 'receive', size: 1 });
  }

  #tick(): void {
    const now = performance.now();
    // A renewal is due after a third of the lease, so a longer block than the rest can end it.
    if (now - this.#tickedAt > (this.#source.leaseMs * 2) / 3 && this.#leases.size > 0) {
      this.#warn(
        `the event loop was blocked for ${Math.round(now - this.#tickedAt)} ms, so leases may have ended and their messages ` +
          'come again; use a worker thread or raise leaseSeconds',
      );
    }
    this.#tickedAt = now;
    this.#leases.tick(now);
    for (const batch of this.#leases.batches()) {
      if (batch.postponed && now >= batch.postponed.until) this.#giveBack(batch);
    }
    for (const batch of this.#ready) {
      if (this.#isOverdue(batch, now)) this.#giveBack(batch);
    }
    if (this.#stoppedAt !== undefined) this.#tickShutdown(now, now - this.#stoppedAt);
    this.#schedule();
  }

  #tickShutdown(now: number, elapsedMs: number): void {
    if (elapsedMs >= POLL_GRACE_MS) for (const poll of this.#open.values()) poll?.abort();
    if (this.#running.size === 0 || elapsedMs >= this.#settings.shutdownTimeoutMs || this.#fatal instanceof AuthError) {
      for (const batch of this.#running) this.#cancel(batch, 'shutdown', 'the worker is stopping');
      this.#flushUntil = Math.min(this.#flushUntil, now + FLUSH_MS);
    }
    if (now >= this.#flushUntil) {
      this.#warn('stopped with unsettled messages, which come again when their leases end');
      this.#finish?.();
    }
  }

  #plan(): Request | undefined {
    const runs = this.#ready.size + this.#running.size;
    const mayReceive =
      this.#stoppedAt === undefined && this.#turnAt >= this.#receiveAt && this.#leases.size - runs < UNSETTLED_MAX;
    const { outcomes } = this.#settler;
    const load = { messages: this.#unfinished, runs, open: [...this.#open.keys()], outcomes, mayReceive };
    return this.#planner.next(load, this.#turnAt);
  }

  async #start(request: Request): Promise<void> {
    const poll = request.kind === 'poll' ? new AbortController() : undefined;
    this.#open.set(request, poll);
    await (request.kind === 'settle' ? this.#settler.sendNext() : this.#receive(request, poll?.signal));
    this.#open.delete(request);
    this.#schedule();
  }

  async #receive(request: ReceiveRequest, signal: AbortSignal | undefined): Promise<void> {
    const acks = request.kind === 'ackAndReceive' ? this.#settler.takeAcks() : [];
    const poll = request.kind === 'poll' ? request : undefined;
    const isReport = this.#stoppedAt !== undefined;
    const failures = this.#receiveFailures;
    const requestedAt = performance.now();
    try {
      const received = await this.#source.receive({
        limit: request.size,
        onePerGroup: this.#prefetch.wantsOnePerGroup,
        acks,
        waitMs: poll ? TUNING.longPollMs : 0,
        node: poll && this.#transport.pick(this.#transport.pick() + poll.node),
        signal,
      });
      const { deliveries, verdicts } = received;
      this.#settler.apply(acks, verdicts);
      this.#receiveFailures = 0;
      this.#planner.noteResponse(request.size, deliveries.length, performance.now());
      // A node that is shutting down ends polls at once.
      if (poll && deliveries.length === 0) this.#receiveAt = requestedAt + TICK_MS;
      if (deliveries.length > 0) this.#accept(received, requestedAt);
    } catch (error) {
      this.#settler.apply(acks, []);
      this.#planner.noteFailure((error as Partial<LanewayError>).code, performance.now());
      // Receives that fail together count once.
      this.#receiveFailures = failures + 1;
      this.#receiveAt = performance.now() + backoffMs(failures);
      // A proxy or the client itself may end a long poll. If more is wrong, the next receive shows it.
      const isCut = poll && error instanceof UnavailableError && performance.now() - requestedAt >= LONG_POLL_LATE_MS;
      // The settler sends the acks again, and splits them.
      const isHandled = isCut || signal?.aborted || (acks.length > 0 && isTooLarge(error));
      // A refused report, as for a deleted queue or a revoked key, does not fail the stop.
      if (isReport && !isTransient(error)) this.#reportUntil = -Infinity;
      else if (!isHandled && !this.#noteError(error)) this.#fail(error);
    }
  }

  #accept({ deliveries, bytes, hints }: Received<R>, requestedAt: number): void {
    const batches = toBatches(deliveries, !hints?.unorderedGroups);
    this.#hints = hints;
    const isOrdered = batches[0]?.lane !== undefined;
    this.#prefetch.noteReceived(deliveries.length, bytes, isOrdered, hints?.mayPrefetch ?? false, hints?.onePerGroup);
    this.#prefetch.noteReceiveTime(performance.now() - requestedAt);
    this.#leases.add(batches, requestedAt);
    this.#unfinished += deliveries.length;
    for (const batch of batches) {
      this.#ready.add(batch);
      if (this.#stoppedAt !== undefined) this.#giveBack(batch);
    }
    this.#turnAt = performance.now();
    this.#startHandlers();
    this.#watchForStall();
  }

  #startHandlers(): void {
    const handler = this.#handler;
    if (handler instanceof Batcher) return handler.startDue(this.#prefetch.concurrency);
    for (let batch = this.#claimSlot(); batch; batch = this.#claimSlot()) void this.#occupySlot(handler, batch);
  }

  #batcherHost(): BatcherHost<R> {
    return {
      ready: this.#ready,
      decode: (body) => this.#transport.codec.decode(body),
      claim: () => this.#claim(),
      mustStop: (batch) => this.#mustStop(batch, performance.now()),
      call: async (deliveries, handle) => {
        if (performance.now() - this.#turnAt > TURN_MS_MAX) await nextTurn();
        await this.#call(deliveries, handle);
        for (const delivery of deliveries) if (delivery.commit) await awaitCommit(delivery);
      },
      conclude: (batch, failed) =>
        this.#conclude(batch, failed && this.#endingOf(batch, batch.current as Delivery<R>, failed.thrown)),
      leave: (batch) => this.#leave(batch),
      warn: (text) => this.#warn(text),
      wake: () => this.#schedule(),
    };
  }

  /** When quick jobs are followed by slow ones, the waiting messages go back, so that idle workers can have them. */
  #watchForStall(): void {
    if (this.#stallTimer || this.#ready.size === 0 || !this.#prefetch.adapts) return;
    const handled = this.#handled;
    this.#stallTimer = setTimeout(() => {
      this.#stallTimer = undefined;
      if (this.#handled === handled && this.#running.size >= this.#prefetch.concurrency) {
        this.#prefetch.reset();
        for (const batch of this.#ready) this.#giveBack(batch);
        this.#schedule();
      }
      this.#watchForStall();
    }, this.#prefetch.stallMs);
  }

  #claimSlot(): Batch<R> | undefined {
    return this.#running.size < this.#prefetch.concurrency ? this.#claim() : undefined;
  }

  /** Moves the next batch that can start from `ready` to `running`. */
  #claim(): Batch<R> | undefined {
    for (const batch of this.#ready) {
      if (batch.lane !== undefined) {
        if (this.#runningLanes.has(batch.lane)) continue;
        this.#runningLanes.add(batch.lane);
      }
      this.#ready.delete(batch);
      this.#running.add(batch);
      return batch;
    }
    return undefined;
  }

  async #occupySlot(handler: Handler, first: Batch<R>): Promise<void> {
    for (let batch: Batch<R> | undefined = first; batch; batch = this.#claimSlot()) {
      for (let delivery = batch.current; delivery && !batch.ending && !batch.postponed; delivery = batch.current) {
        if (performance.now() - this.#turnAt > TURN_MS_MAX) {
          await nextTurn();
          this.#turnAt = performance.now();
        }
        const now = performance.now();
        const mustStop = this.#mustStop(batch, now);
        const ending = mustStop ? RELEASE : await this.#handle(handler, batch, delivery, now);
        if (!mustStop) this.#observe(batch, delivery, ending, performance.now() - now);
        this.#conclude(batch, ending);
        if (this.#running.size > this.#prefetch.concurrency) break;
      }
      this.#leave(batch);
    }
  }

  #mustStop(batch: Batch<R>, now: number): boolean {
    return batch.cancelled || this.#stoppedAt !== undefined || now >= batch.expiresAt || this.#isOverdue(batch, now);
  }

  #conclude(batch: Batch<R>, ending: Ending | undefined): void {
    if (ending) {
      this.#end(batch, ending);
    } else {
      const isCommitted = batch.current?.transaction === 'committed';
      this.#unfinished--;
      batch.completed++;
      // Only in a lane does an ack cover the messages before it.
      if (isCommitted && !this.#source.delaysRetries) batch.confirmed = batch.completed;
    }
    this.#settler.update(batch);
    this.#schedule();
  }

  #leave(batch: Batch<R>): void {
    this.#running.delete(batch);
    if (batch.lane !== undefined) this.#runningLanes.delete(batch.lane);
    if (!batch.current || batch.ending || batch.postponed) return;
    this.#ready.add(batch);
    if (this.#mustStop(batch, performance.now())) this.#giveBack(batch);
  }

  #observe(batch: Batch<R>, delivery: Delivery<R>, ending: Ending | undefined, ms: number): void {
    const { observe } = this.#settings;
    if (!observe) return;
    if (ending) return observe(delivery, batch.cancelled && ending.action === 'release' ? 'cancelled' : ending, ms);
    // The job may have been cancelled, or lost its lease, since the last renewal.
    this.#unacked.set(delivery, ms);
    delivery.onAck = (isAccepted) => this.#observeAck(delivery, isAccepted ? 'succeeded' : 'cancelled');
  }

  #observeAck(delivery: Delivery<R>, outcome: 'succeeded' | 'cancelled' | 'unconfirmed'): void {
    const ms = this.#unacked.get(delivery);
    if (ms === undefined) return;
    this.#unacked.delete(delivery);
    this.#settings.observe?.(delivery, outcome, ms);
  }

  /** Returns nothing if the message is completed. */
  async #handle(
    handler: Handler,
    batch: Batch<R>,
    delivery: Delivery<R>,
    startedAt: number,
  ): Promise<Ending | undefined> {
    try {
      await this.#call([delivery], () => callTraced(handler, delivery));
      if (delivery.commit) await awaitCommit(delivery);
      return undefined;
    } catch (thrown) {
      return this.#endingOf(batch, delivery, thrown);
    } finally {
      this.#handled++;
      this.#prefetch.noteHandled(performance.now() - startedAt);
    }
  }

  #call(deliveries: Delivery<R>[], handle: () => unknown): unknown {
    // In a scope of its own, what a handler stores with `AsyncLocalStorage.enterWith` reaches no other.
    const scope = this.#scope.runInAsyncScope(() => new AsyncResource('LanewayHandler'));
    for (const delivery of deliveries) delivery.scope = scope;
    const result = scope.runInAsyncScope(handle);
    const { timeoutMs } = this.#settings;
    return timeoutMs === undefined ? result : withTimeout(result, deliveries, timeoutMs);
  }

  #endingOf(batch: Batch<R>, delivery: Delivery<R>, thrown: unknown): Ending | undefined {
    const error = thrown instanceof Sleep ? NO_SLEEP : textOf(thrown).slice(0, ERROR_CHARS_MAX);
    if (delivery.transaction !== 'committed') {
      if (batch.cancelled && !(thrown instanceof Interrupted)) return RELEASE;
      if (thrown instanceof Postpone) return { action: 'release', delayMs: thrown.delayMs };
      if (thrown instanceof Sleep && delivery.job) return { action: 'sleep', delayMs: thrown.delayMs };
      if (this.#settings.log.takesErrors)
        delivery.onDeadLetter = (isCertain) =>
          delivery.scope?.runInAsyncScope(() => this.#logLastFailure(delivery, thrown, isCertain));
      if (thrown instanceof RetryAfter) return { action: 'fail', error, delayMs: thrown.delayMs };
      if (thrown instanceof DeadLetter) return { action: 'deadLetter', error, details: detailsOf(thrown) };
    }
    if (!this.#settings.observe) this.#warn(`the handler failed on message ${delivery.id}: ${inspect(thrown)}`);
    return delivery.transaction === 'committed'
      ? undefined
      : { action: 'fail', error, details: detailsOf(thrown), delayMs: this.#retryDelayMs(delivery) };
  }

  #logLastFailure(delivery: Delivery<R>, thrown: unknown, isCertain: boolean): void {
    // A settlement can be sent twice.
    delivery.onDeadLetter = undefined;
    const { id, job, queue, attempt, attributes } = delivery;
    const what = attributes.job === undefined ? 'a message' : `the job ${JSON.stringify(attributes.job)}`;
    const how = isCertain ? 'failed for the last time' : 'failed, perhaps for the last time';
    const cause = detailsOf(thrown).stack ?? textOf(thrown).slice(0, ERROR_CHARS_MAX);
    this.#settings.log.error(
      `${what} of ${JSON.stringify(queue)} ${how} (id ${job?.id ?? id}, attempt ${attempt}): ${cause}`,
      originalOf(thrown),
    );
  }

  /** Returns nothing if the broker applies a backoff, of the job or of the queue. */
  #retryDelayMs({ attempt, job, retryDelayMs }: Delivery<R>): number | undefined {
    if (job?.hasBackoff) return undefined;
    if (retryDelayMs !== undefined) return retryDelayMs;
    const first = this.#settings.retryDelayMs;
    if (!this.#hints?.needsBackoff || first === 0) return undefined;
    return Math.max(first, Math.min(first * 2 ** (attempt - 1), RETRY_DELAY_MS_MAX)) * (0.5 + Math.random() / 2);
  }

  #isOverdue(batch: Batch<R>, now: number): boolean {
    if (now - batch.receivedAt <= HOLD_MS_MAX || !this.#prefetch.adapts) return false;
    this.#prefetch.reset();
    return true;
  }

  #end(batch: Batch<R>, ending: Ending): void {
    this.#unfinished -= batch.deliveries.length - batch.completed;
    const isLane = !this.#source.delaysRetries;
    const delayMs = ending.action === 'release' || (ending.action === 'fail' && isLane) ? ending.delayMs : undefined;
    if (delayMs && this.#stoppedAt === undefined) {
      batch.postponed = { ending, until: performance.now() + delayMs };
      // Settling a lane needs only the failed message and the next, so the rest can leave memory.
      if (isLane) batch.deliveries.splice(batch.completed + 2);
    } else {
      batch.ending = ending;
    }
  }

  /** Ends a batch that waits for a handler or for a `RetryAfter`. It leaves other batches alone. */
  #giveBack(batch: Batch<R>): void {
    if (this.#ready.delete(batch)) {
      this.#end(batch, RELEASE);
    } else if (batch.postponed) {
      batch.ending = batch.postponed.ending;
      batch.postponed = undefined;
    } else {
      return;
    }
    this.#settler.update(batch);
  }

  /** Stops work on a batch. What was completed is still acknowledged, in case the broker has kept the lease. */
  #cancel(batch: Batch<R>, code: string, reason: string): void {
    const { current } = batch;
    // A transaction that acknowledges the last message of a batch ends the lease itself.
    if (batch.cancelled || (current?.transaction && code === 'lease_lost')) return;
    batch.cancelled = true;
    this.#giveBack(batch);
    if (!current || !this.#running.has(batch)) return;
    if (!this.#settings.observe) this.#warn(`cancelled the handler of message ${current.id}: ${reason}`);
    const running = this.#handler instanceof Batcher ? batch.deliveries.slice(batch.completed) : [current];
    for (const delivery of running) delivery.cancel(new LanewayError(reason, { code }));
  }

  /** Logs a failed request, and returns whether a retry can help. */
  #noteError(error: unknown): boolean {
    if (error instanceof AuthError) {
      this.#fail(error);
      return false;
    }
    const transient = isTransient(error);
    // With several nodes, only the failure of the last one names the remedy.
    const isOutage = this.#transport.outage !== undefined;
    if (isOutage && !this.#wasOutage) this.#warnedAt = -Infinity;
    this.#wasOutage = isOutage;
    if (performance.now() - this.#warnedAt >= WARN_INTERVAL_MS && this.#finish) {
      this.#warnedAt = performance.now();
      this.#warn(`a request failed${transient ? ' and is retried' : ''}: ${textOf(error)}`);
    }
    return transient;
  }

  #fail(error: unknown): void {
    this.#fatal ??= error as Error;
    this.stop();
  }

  #warn(text: string): void {
    this.#settings.log.warn(`queue ${JSON.stringify(this.#source.queue)}: ${text}`);
  }
}

function isTransient(error: unknown): boolean {
  return error instanceof UnavailableError || (error instanceof LanewayError && error.retryable);
}

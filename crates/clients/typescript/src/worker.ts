/** Runs a handler for the messages of one queue. */

import { AsyncResource } from 'node:async_hooks';
import { setImmediate as nextTurn } from 'node:timers/promises';

import { sleep } from './clock.js';
import { type WorkerStatus, command } from './command/registry.js';
import { AuthError, LanewayError, UnavailableError, textOf } from './errors.js';
import { checkLevel } from './features.js';
import type { Log } from './logger.js';
import type { Delivery, Handler } from './message.js';
import { LONG_POLL_LATE_MS } from './one-address.js';
import { isTooLarge } from './split.js';
import { callTraced } from './tracing.js';
import { type Transport, backoffMs } from './transport.js';
import { Batcher, type BatcherHost, type Batching } from './worker/batcher.js';
import { type Timeout, awaitCommit, withTimeout } from './worker/calls.js';
import { RELEASE } from './worker/fate.js';
import { reidentify } from './worker/identity.js';
import { Leases, TICK_MS } from './worker/leases.js';
import { type Observer, Outcomes } from './worker/outcomes.js';
import { Planner, type ReceiveRequest, type Request } from './worker/planner.js';
import { JOB_WAIT_MS_MAX, Prefetch } from './worker/prefetch.js';
import { Settler } from './worker/settler.js';
import { type Batch, type Ending, type Received, type Source, toBatches } from './worker/source.js';
import { Stalls, catchUp } from './worker/stalls.js';
import { DEFER_MS, type SuspectGate } from './worker/suspects.js';
import { TUNING } from './worker/tuning.js';
import { Watches } from './worker/watches.js';

/** The worker receives no more while this many batches wait for an ack or a `RetryAfter`. */
const UNSETTLED_MAX = 10_000;
/** A prefetched message that has not started after this time goes back, so that another worker can take it. */
const HOLD_MS_MAX = 5_000;
/** Handlers that never wait for I/O would otherwise keep timers, signals and responses from being processed. */
const TURN_MS_MAX = 20;
/** A poll gets this time to respond before a stop aborts it, because its messages may be on their way. */
const POLL_GRACE_MS = 250;
/** The time after the last handler, or after the shutdown timeout, for the last acks. */
const FLUSH_MS = 10_000;
const SHUTDOWN_TIMEOUT_MS = 25_000;
/** After that default, the worker command waits this long for cancelled handlers and acks, and exits within 30 s. */
const ABANDON_MS = 4_500;
/** The least time for the outcome of its last handler. */
const ABANDON_FLUSH_MS = 1_000;
/** An abandoned handler runs until the process exits, so a job that must not overlap it is ready this much later. */
const EXIT_MS = 1_000;
/** How long a stop retries the report of its lost receives. It covers a failover, and delays a stop in an outage. */
const REPORT_MS = 3_000;
const WARN_INTERVAL_MS = 10_000;
/** A pause or a purge waits this long at most for prefetched jobs to go back. */
const RETURN_MS_MAX = 2_000;
const RETURN_POLL_MS = 2;

/** The workers that run in this process. */
const active = new Set<QueueWorker<unknown>>();

/**
 * Comes before a pause or a purge of the queue, which would miss the jobs that a worker here has prefetched.
 * @internal
 */
export async function returnPrefetched(queue: string): Promise<void> {
  await Promise.all([command.askParent?.(queue), ...Array.from(active, (worker) => worker.returnPrefetched(queue))]);
}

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

export interface WorkerSettings {
  readonly concurrency: number;
  readonly prefetch: number | undefined;
  readonly retryDelayMs: number;
  readonly timeout: Timeout | undefined;
  readonly shutdownTimeoutMs: number | undefined;
  /** @internal */
  readonly log: Log;
  readonly observe?: Observer;
  readonly gate?: SuspectGate;
}

export class QueueWorker<R> implements Worker {
  readonly #transport: Transport;
  readonly #source: Source<R>;
  readonly #handler: Handler | Batcher<R>;
  readonly #settings: WorkerSettings;
  readonly #prefetch: Prefetch;
  readonly #settler: Settler<R>;
  readonly #leases: Leases<R>;
  readonly #watches: Watches<R>;
  readonly #outcomes: Outcomes<R>;
  readonly #stalls: Stalls;
  /** The user's setting, which stalls can lower. */
  #concurrency: number;
  readonly #ready = new Set<Batch<R>>();
  readonly #running = new Set<Batch<R>>();
  /** A lane can come again while a handler that lost its lease is still running. */
  readonly #runningLanes = new Set<string>();
  /** The messages of ready and running batches that are not finished. */
  #unfinished = 0;
  readonly #planner: Planner;
  /** The requests in flight. A stop aborts the polls among them. */
  readonly #open = new Map<Request, AbortController | undefined>();
  /** Counts the calls of the handler that have ended. */
  #handled = 0;
  /** Whether a prefetched job has started since the last pump. */
  #hasTakenPrefetched = false;
  #gatherUntil: number | undefined;
  #stallTimer: NodeJS.Timeout | undefined;
  #receiveFailures = 0;
  #receiveAt = 0;
  #turnAt = 0;
  #warnedAt = -Infinity;
  #wasOutage = false;
  #scheduled = false;
  #isReceiving = false;
  #busyAt = -Infinity;
  #emptyAt = -Infinity;
  #stoppedAt: number | undefined;
  #cancelledAt = Infinity;
  #flushUntil = -Infinity;
  #reportUntil = Infinity;
  #fatal: Error | undefined;
  #finish: (() => void) | undefined;
  /** The asynchronous context of the caller of `run`. */
  #scope!: AsyncResource;
  #hasCheckedLevel = false;

  constructor(transport: Transport, source: Source<R>, handler: Handler | Batching, settings: WorkerSettings) {
    this.#transport = transport;
    this.#source = source;
    this.#handler = typeof handler === 'function' ? handler : new Batcher(handler, this.#batcherHost());
    this.#settings = settings;
    const batchSize = typeof handler === 'function' ? undefined : handler.size;
    this.#prefetch = new Prefetch(settings.concurrency, source.receiveMax, settings.prefetch, batchSize);
    this.#planner = new Planner(this.#prefetch);
    this.#concurrency = settings.concurrency;
    this.#outcomes = new Outcomes(settings, (text) => this.#warn(text));
    this.#stalls = new Stalls(source.leaseMs, {
      tick: () => this.#scope.runInAsyncScope(() => this.#tick()),
      hasDue: (now) => this.#leases.hasDue(now),
    });
    const lost = (batch: Batch<R>): void => this.#cancel(batch, 'lease_lost', 'the lease has ended');
    const failed = (error: unknown): boolean => this.#noteError(error);
    this.#leases = new Leases(transport, source, { lost, failed });
    this.#watches = new Watches(transport, source.queue, {
      ended: (batches) => this.#leases.renewNow(batches.filter((batch) => this.#running.has(batch))),
    });
    this.#settler = new Settler(source, {
      lost,
      failed,
      settled: (batch) => {
        this.#leases.delete(batch);
        if (command.pollMs) this.#busyAt = performance.now();
        settings.gate?.leave(batch);
        this.#outcomes.giveUp(batch.deliveries);
      },
      wake: () => this.#schedule(),
    });
  }

  async run(): Promise<void> {
    this.#scope = new AsyncResource('LanewayWorker');
    if (command.isStarting) command.workers?.add(this);
    active.add(this);
    this.#stalls.open(performance.now());
    const timer = setInterval(() => this.#tick(), TICK_MS);
    await new Promise<void>((resolve) => {
      this.#finish = resolve;
      this.#schedule();
    });
    this.#finish = undefined;
    active.delete(this);
    clearInterval(timer);
    clearTimeout(this.#stallTimer);
    this.#settler.close();
    this.#watches.close();
    this.#stalls.close();
    for (const batch of this.#leases.batches()) this.#settings.gate?.leave(batch);
    this.#outcomes.giveUp();
    if (this.#fatal) throw this.#fatal;
  }

  stop(): void {
    if (this.#stoppedAt !== undefined) return;
    this.#stoppedAt = performance.now();
    for (const batch of this.#leases.batches()) this.#giveBack(batch);
    this.#schedule();
  }

  setConcurrency(concurrency: number): void {
    this.#concurrency = concurrency;
    this.#applyLimit();
    reidentify(this.#source.identity, concurrency);
    this.#schedule();
  }

  /**
   * Only a single handler can expect that no job starts after its own. It prefetches nothing more until that ends.
   * @internal
   */
  async returnPrefetched(queue: string): Promise<void> {
    if (queue !== this.#source.queue || this.#concurrency > 1 || !this.#prefetch.adapts) return;
    const [handled, until] = [this.#handled, performance.now() + RETURN_MS_MAX];
    while (this.#running.size > 0 && this.#handled === handled && performance.now() < until) {
      this.#prefetch.reset();
      for (const batch of this.#ready) if (!this.#settings.gate?.holds(batch)) this.#giveBack(batch);
      this.#schedule();
      const isReceiving = [...this.#open.keys()].some(({ kind }) => kind === 'receive' || kind === 'ackAndReceive');
      if (!isReceiving && ![...this.#leases.batches()].some(({ ending }) => ending?.action === 'release')) return;
      await sleep(RETURN_POLL_MS);
    }
  }

  /** @internal */
  status(): WorkerStatus {
    const holdsWork = this.#running.size > 0 || [...this.#leases.batches()].some(({ postponed }) => !postponed);
    return {
      queue: this.#source.queue,
      leaseMs: this.#source.leaseMs,
      isReceiving: this.#isReceiving,
      running: [...this.#running].flatMap(({ current }) => current ?? []),
      isFull: this.#busy >= this.#concurrency,
      awaitsHandlers: this.#awaitsHandlers(performance.now()),
      busyAt: holdsWork || this.#source.hasLostReceives ? performance.now() : this.#busyAt,
      emptyAt: this.#emptyAt,
    };
  }

  #applyLimit(): void {
    this.#prefetch.concurrency = Math.min(this.#concurrency, this.#stalls.limit);
  }

  get #busy(): number {
    return this.#handler instanceof Batcher ? this.#handler.busy : this.#running.size;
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
    const gathers = this.#gathersAcks();
    for (let request; (!gathers || this.#settler.fillsRequest) && (request = this.#plan());) {
      this.#gatherUntil = undefined;
      void this.#start(request);
    }
    if (gathers) return this.#schedule();
    this.#gatherUntil = undefined;
    if (this.#stoppedAt === undefined || [...this.#open.keys()].some(({ kind }) => kind !== 'settle')) return;
    if (this.#source.hasLostReceives && !this.#fatal && this.#turnAt < this.#reportUntil) this.#reportLostReceives();
    else if (this.#leases.size + this.#running.size === 0) this.#finish?.();
  }

  /**
   * In the worker command, even a job that never waits takes a turn of the event loop. While prefetched jobs start
   * in every turn, the acks wait to fill a request.
   */
  #gathersAcks(): boolean {
    const hasProgress = this.#hasTakenPrefetched && this.#running.size > 0;
    this.#hasTakenPrefetched = false;
    return hasProgress && this.#turnAt < (this.#gatherUntil ??= this.#turnAt + TURN_MS_MAX);
  }

  /** An aborted poll may have leased messages. Only a receive can report it, and what that gets is given back. */
  #reportLostReceives(): void {
    const isFirst = this.#reportUntil === Infinity;
    if (isFirst) this.#reportUntil = this.#turnAt + REPORT_MS;
    if (isFirst || this.#turnAt >= this.#receiveAt) void this.#start({ kind: 'receive', size: 1 });
  }

  #tick(): void {
    const now = performance.now();
    const { gate } = this.#settings;
    const { leaseMs } = this.#source;
    const { limit } = this.#stalls;
    const blockedMs = this.#stalls.tick(now, this.#busy, this.#running);
    this.#applyLimit();
    if (limit >= this.#concurrency && this.#stalls.limit < this.#concurrency)
      this.#warn('fewer handlers run at once while they block the event loop; use a worker thread or --processes');
    // A renewal is due after a third of the lease, so a longer block than the rest can end it.
    if (blockedMs > (leaseMs * 2) / 3 && this.#leases.size > 0) {
      this.#warn(
        `the event loop was blocked for ${Math.round(blockedMs)} ms, so leases may have ended and their messages ` +
          'come again; use a worker thread or raise leaseSeconds',
      );
    }
    this.#leases.tick(now);
    this.#watches.tick(now, this.#running);
    for (const batch of this.#leases.batches()) {
      if (batch.postponed && now >= batch.postponed.until) this.#giveBack(batch);
      else if (batch.postponed && gate?.delaysOthers(batch)) this.#giveBack(batch, batch.postponed.until - now);
    }
    for (const batch of this.#ready) if (this.#isOverdue(batch, now)) this.#giveBack(batch);
    if (this.#stoppedAt !== undefined) this.#tickShutdown(now, now - this.#stoppedAt);
    this.#schedule();
  }

  #tickShutdown(now: number, elapsedMs: number): void {
    if (elapsedMs >= POLL_GRACE_MS) for (const poll of this.#open.values()) poll?.abort();
    const { shutdownTimeoutMs } = this.#settings;
    const isLate = elapsedMs >= (shutdownTimeoutMs ?? SHUTDOWN_TIMEOUT_MS);
    if (this.#running.size === 0 || isLate || this.#fatal instanceof AuthError) {
      for (const batch of this.#running) this.#cancel(batch, 'shutdown', 'the worker is stopping');
      this.#cancelledAt = Math.min(this.#cancelledAt, now);
    }
    if (command.isExiting && this.#running.size > 0) {
      this.#flushUntil = now + ABANDON_FLUSH_MS;
      // An abandoned handler runs on until the process ends, which another queue's longer timeout may delay.
      if (!this.#awaitsHandlers(now) && ![...(command.workers ?? [])].some((worker) => worker.status().awaitsHandlers))
        for (const batch of this.#running) this.#abandon(batch, now);
    } else if (now >= this.#cancelledAt + FLUSH_MS) {
      for (const batch of this.#running) {
        if (!batch.current?.defersAtStop || batch.current.hasTimedOut) continue;
        // The process may live on, so the job is ready no sooner than its lease would have ended.
        this.#conclude(batch, {
          action: 'release',
          deferMs: this.#source.leaseMs,
          interrupted: batch.current.hasStarted,
        });
        this.#leave(batch);
        this.#flushUntil = now + ABANDON_FLUSH_MS;
      }
    }
    const mustExit =
      command.isExiting && shutdownTimeoutMs === undefined && elapsedMs >= SHUTDOWN_TIMEOUT_MS + ABANDON_MS;
    if ((mustExit || now >= this.#cancelledAt + FLUSH_MS) && now >= this.#flushUntil) {
      this.#warn('stopped with unsettled messages, which come again when their leases end');
      this.#finish?.();
    }
  }

  /** Whether the worker command still gives a running handler time to end. */
  #awaitsHandlers(now: number): boolean {
    const defaultMs = this.#settings.shutdownTimeoutMs === undefined ? ABANDON_MS : FLUSH_MS;
    return this.#running.size > 0 && now < this.#cancelledAt + (command.cancelTimeoutMs ?? defaultMs);
  }

  /** Settles a batch as if its cancelled handler had ended, which the end of the process will bring about. */
  #abandon(batch: Batch<R>, now: number): void {
    const { current } = batch;
    if (current && !batch.ending) {
      const ending = this.#outcomes.endingOf(batch, current, { thrown: current.signal.reason }) ?? RELEASE;
      this.#outcomes.observe(batch, current, ending, now - batch.startedAt);
      const defers = current.isExclusive && ending.action === 'release';
      this.#conclude(batch, defers ? { ...ending, deferMs: EXIT_MS } : ending);
    }
    this.#leave(batch);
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
    // Someone may wait for a job's result, so that goes first.
    if (poll && this.#settler.outcomes) await nextTurn();
    if (request.kind === 'settle') await this.#settler.sendNext();
    else if (!poll || this.#stoppedAt === undefined) await this.#receive(request, poll?.signal);
    this.#open.delete(request);
    this.#schedule();
  }

  async #receive(request: ReceiveRequest, signal: AbortSignal | undefined): Promise<void> {
    const acks = request.kind === 'ackAndReceive' ? this.#settler.takeAcks() : [];
    const poll = request.kind === 'poll' ? request : undefined;
    const isReport = this.#stoppedAt !== undefined;
    const failures = this.#receiveFailures;
    const requestedAt = performance.now();
    const waitMs = poll ? (command.pollMs ?? TUNING.longPollMs) : 0;
    try {
      if (!this.#hasCheckedLevel) await checkLevel(this.#transport, signal);
      this.#hasCheckedLevel = true;
      const received = await this.#source.receive({
        limit: request.size,
        prefetch: request.kind === 'poll' ? undefined : request.prefetch,
        onePerGroup: this.#prefetch.wantsOnePerGroup,
        acks,
        waitMs,
        node: poll && this.#transport.pick(this.#transport.pick() + poll.node),
        signal,
      });
      const { deliveries, verdicts } = received;
      this.#settler.apply(acks, verdicts);
      this.#receiveFailures = 0;
      received.mayPrefetchJobs &&= !this.#settings.gate?.hasSuspect;
      this.#planner.noteResponse(request.size, deliveries.length, performance.now(), received.mayPrefetchJobs);
      // A node that is shutting down ends polls at once.
      if (poll && deliveries.length === 0) this.#receiveAt = requestedAt + TICK_MS;
      if (poll && deliveries.length === 0 && performance.now() - requestedAt > waitMs - TICK_MS)
        this.#emptyAt = Math.max(this.#emptyAt, requestedAt);
      if (!this.#isReceiving) {
        this.#isReceiving = true;
        // The first handler may block the next heartbeat.
        command.health?.beat();
      }
      if (deliveries.length > 0) this.#accept(received, request, requestedAt);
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

  #accept(
    { deliveries, bytes, hints, mayPrefetchJobs }: Received<R>,
    request: ReceiveRequest,
    requestedAt: number,
  ): void {
    // The response may have waited for a blocked event loop, and its jobs may have been cancelled since.
    const isLate =
      request.kind !== 'poll' && request.prefetch && this.#prefetch.isLate(performance.now() - requestedAt);
    if (isLate) this.#prefetch.reset();
    const batches = toBatches(deliveries, !hints?.unorderedGroups);
    this.#outcomes.needsBackoff = hints?.needsBackoff ?? false;
    const isOrdered = batches[0]?.lane !== undefined;
    this.#prefetch.noteReceived(deliveries.length, bytes, isOrdered, hints?.mayPrefetch ?? false, hints?.onePerGroup);
    this.#prefetch.noteReceiveTime(performance.now() - requestedAt);
    this.#leases.add(batches, requestedAt);
    this.#unfinished += deliveries.length;
    for (const batch of batches) {
      this.#ready.add(batch);
      if (this.#stoppedAt !== undefined || isLate) this.#giveBack(batch);
    }
    if (this.#stoppedAt === undefined && !isLate)
      for (const batch of this.#settings.gate?.admit(batches) ?? []) this.#giveBack(batch, DEFER_MS);
    this.#turnAt = performance.now();
    this.#startHandlers();
    if (mayPrefetchJobs !== undefined && this.#prefetch.adapts && !hints?.mayPrefetch && !isOrdered) {
      for (const batch of batches) {
        if (mayPrefetchJobs) batch.isPrefetchedJob = this.#ready.has(batch);
        // Prefetched jobs may have taken its handler, and it cannot afford a crash while it waits.
        else if (!this.#settings.gate?.holds(batch)) this.#giveBack(batch);
      }
    }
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
      claim: () => this.#claim(),
      pause: () => this.#pause(),
      mustStop: (batch) => this.#mustStop(batch, performance.now()),
      call: async (deliveries, handle) => {
        await this.#call(deliveries, handle);
        for (const delivery of deliveries) if (delivery.commit) await awaitCommit(delivery);
      },
      conclude: (batch, failed) =>
        this.#conclude(batch, failed && this.#outcomes.endingOf(batch, batch.current as Delivery<R>, failed)),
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
      if (batch.lane !== undefined && this.#runningLanes.has(batch.lane)) continue;
      if (this.#settings.gate?.tryStart(batch) === false) continue;
      if (batch.lane !== undefined) this.#runningLanes.add(batch.lane);
      this.#ready.delete(batch);
      this.#running.add(batch);
      this.#hasTakenPrefetched ||= batch.isPrefetchedJob;
      return batch;
    }
    return undefined;
  }

  async #occupySlot(handler: Handler, first: Batch<R>): Promise<void> {
    for (let batch: Batch<R> | undefined = first; batch; batch = this.#claimSlot()) {
      for (let delivery = batch.current; delivery && !batch.ending && !batch.postponed; delivery = batch.current) {
        let now = performance.now();
        for (let wait; (wait = this.#pause(now)); now = performance.now()) await wait;
        batch.startedAt = now;
        const mustStop = this.#mustStop(batch, now);
        const ending = mustStop ? RELEASE : await this.#handle(handler, batch, delivery, now);
        // It was abandoned.
        if (batch.ending) return;
        if (!mustStop && this.#settings.observe)
          this.#outcomes.observe(batch, delivery, ending, performance.now() - now);
        this.#conclude(batch, ending);
        if (this.#running.size > this.#prefetch.concurrency) break;
      }
      this.#leave(batch);
    }
  }

  /** What to wait for, if anything, before another handler starts. */
  #pause(now = performance.now()): Promise<unknown> | undefined {
    if (now - this.#turnAt <= TURN_MS_MAX) return catchUp(now);
    return nextTurn().then(() => (this.#turnAt = performance.now()));
  }

  #mustStop(batch: Batch<R>, now: number): boolean {
    if (batch.cancelled || this.#stoppedAt !== undefined) return true;
    return now >= batch.expiresAt || this.#isOverdue(batch, now);
  }

  #conclude(batch: Batch<R>, ending: Ending | undefined): void {
    if (ending) {
      this.#end(batch, ending);
    } else {
      const isCommitted = batch.current?.transaction === 'committed';
      this.#unfinished--;
      batch.completed++;
      batch.ticks = 0;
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
      return batch.cancelled && this.#outcomes.endingOf(batch, delivery, undefined);
    } catch (thrown) {
      return this.#outcomes.endingOf(batch, delivery, { thrown });
    } finally {
      this.#handled++;
      this.#prefetch.noteHandled(performance.now() - startedAt);
    }
  }

  #call(deliveries: Delivery<R>[], handle: () => unknown): unknown {
    // In a scope of its own, what a handler stores with `AsyncLocalStorage.enterWith` reaches no other.
    const scope = this.#scope.runInAsyncScope(() => new AsyncResource('LanewayHandler'));
    for (const delivery of deliveries) delivery.scope = scope;
    this.#stalls.noteStart(scope, this.#busy);
    const { timeout } = this.#settings;
    if (timeout) for (const delivery of deliveries) command.health?.noteCall(delivery, timeout.ms);
    const result = scope.runInAsyncScope(handle);
    return timeout ? withTimeout(result, deliveries, timeout) : result;
  }

  #isOverdue(batch: Batch<R>, now: number): boolean {
    const holdMs = batch.isPrefetchedJob ? JOB_WAIT_MS_MAX : HOLD_MS_MAX;
    if (now - batch.receivedAt <= holdMs || !this.#prefetch.adapts || this.#settings.gate?.holds(batch)) return false;
    this.#prefetch.reset();
    return true;
  }

  #end(batch: Batch<R>, ending: Ending): void {
    this.#unfinished -= batch.deliveries.length - batch.completed;
    const isLane = !this.#source.delaysRetries;
    const delayMs = ending.action === 'release' || (ending.action === 'fail' && isLane) ? ending.delayMs : undefined;
    if (delayMs && this.#stoppedAt === undefined) {
      this.#busyAt = performance.now();
      batch.postponed = { ending, until: this.#busyAt + delayMs };
      // Settling a lane needs only the failed message and the next, so the rest can leave memory.
      if (isLane) batch.deliveries.splice(batch.completed + 2);
    } else {
      batch.ending = ending;
    }
  }

  /** Ends a batch that waits for a handler or for a `RetryAfter`. It leaves other batches alone. */
  #giveBack(batch: Batch<R>, deferMs?: number): void {
    const release: Ending = { action: 'release', deferMs };
    if (this.#ready.delete(batch)) {
      this.#end(batch, release);
    } else if (batch.postponed) {
      batch.ending = deferMs ? release : batch.postponed.ending;
      batch.postponed = undefined;
    } else {
      return;
    }
    this.#settler.update(batch);
  }

  /** Stops work on a batch. What was completed is still acknowledged, in case the broker has kept the lease. */
  #cancel(batch: Batch<R>, code: 'lease_lost' | 'shutdown', reason: string): void {
    const { current } = batch;
    // A transaction that acknowledges the last message of a batch ends the lease itself.
    if (batch.cancelled || (current?.transaction && code === 'lease_lost')) return;
    batch.cancelled = code;
    // Its handler may never end.
    this.#settings.gate?.leave(batch);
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

/** A worker that runs the declared jobs of a queue. */

import { command } from '../command/registry.js';
import { DeadLetter, LanewayError, checkInteger, checkOptions, invalid } from '../errors.js';
import type { MessageQueueInfo } from '../info.js';
import type { Delivery, Message } from '../message.js';
import { WORK_OPTIONS, type WorkOptions, createWorker } from '../queue.js';
import { remember } from '../remember.js';
import { delayMsAfter } from '../retries.js';
import type { AdjustableWorker } from '../worker.js';
import { withTimeout } from '../worker/calls.js';
import { asUnknownJob } from '../worker/details.js';
import { canDeadLetter } from '../worker/fate.js';
import { MessageSource } from '../worker/message-source.js';
import { type Observer, workerBackoffMs } from '../worker/outcomes.js';
import type { Receive, Received } from '../worker/source.js';
import { SuspectGate } from '../worker/suspects.js';
import { RunningJob } from './context.js';
import { hasDefaultRetry } from './defaults.js';
import { type Declared, type JobQueue, isForbidden, isMissingQueue } from './queue.js';
import { putSchedules, reportStaleSchedules } from './schedules.js';
import { Starts } from './starts.js';

/** The broker reads no more of the declared attempt limits. */
const LIMITS_MAX = 32;
const LIMITS_BYTES_MAX = 2_048;
/** Nor of the declared names. */
const NAMES_BYTES_MAX = 4_096;
/** A job with fewer attempts is never prefetched. */
const PREFETCH_ATTEMPTS_MIN = 5;

/** A crash ends the jobs of all queues. */
const processGate = new SuspectGate();

/** Runs one attempt within the timeout, and returns the JSON text of its result. */
export type Executor = (
  job: Declared,
  delivery: Delivery<string>,
  timeoutMs: number | undefined,
) => Promise<string | undefined>;

/** What the worker command sets. */
interface CommandOptions {
  execute?: Executor;
  /** Whether `execute` gives each job a process of its own. */
  isIsolated?: boolean;
  observe?: Observer;
  prunesSchedules?: boolean;
}

export function createJobWorker(
  queue: JobQueue,
  options: WorkOptions,
  { execute = inThisProcess(queue, options), isIsolated, observe, prunesSchedules = false }: CommandOptions = {},
): AdjustableWorker {
  checkOptions("a message queue's worker", options, WORK_OPTIONS);
  if (queue.jobs.size === 0) throw invalid(`the queue ${JSON.stringify(queue.name)} has no jobs; declare them first`);
  const { timeoutMs, ...others } = options;
  if (timeoutMs !== undefined) checkInteger('timeoutMs', timeoutMs, 1, 2 ** 31 - 1);
  const handle = async (message: Message): Promise<void> => {
    const delivery = message as Delivery<string>;
    const job = findJob(queue, delivery);
    const canEnd = canDeadLetter(delivery.job, queue.canDeadLetter);
    delivery.declared = { maxAttempts: job.retries.maxAttempts, canDeadLetter: canEnd };
    try {
      // A worker that cannot read the queue keeps the declared limit even where the job cannot end.
      if (canEnd || queue.canDeadLetter) checkAttempts(job, delivery);
      // With a group, a unique key or a limit on messages in flight, the next job could start beside this one.
      const isIndependent = delivery.lane === undefined && !delivery.job?.unique && !queue.limitsInFlight;
      const startsOnce = (delivery.job?.maxAttempts ?? job.retries.maxAttempts) === 1;
      delivery.outlastsOutage = startsOnce && canEnd && isIndependent;
      // Another expiry would make it a suspect. A release would free its place in a limit, or let it start twice.
      delivery.defersAtStop = Boolean(delivery.job?.expiries) && !startsOnce && !queue.limitsInFlight;
      delivery.isExclusive ||= queue.limitsInFlight;
      const result = await execute(job, delivery, job.timeoutMs ?? timeoutMs);
      if (delivery.job) delivery.result = result;
    } catch (error) {
      const { backoff } = job.retries;
      if (backoff) delivery.retryDelayMs = delayMsAfter(delivery.attempt, backoff);
      else if (others.retryDelayMs !== undefined && queue.hasDefaultRetry)
        delivery.retryDelayMs = workerBackoffMs(others.retryDelayMs, delivery.attempt);
      throw error;
    }
  };
  const source = (leaseSeconds: number, concurrency: number): JobSource =>
    new JobSource(queue, leaseSeconds, concurrency, {
      prunesSchedules,
      watchesRetry: others.retryDelayMs !== undefined,
    });
  return createWorker(queue.context, source, handle, others, { observe, gate: isIsolated ? undefined : processGate });
}

/** The broker does not know the limit of a job that was sent without it, and an attempt that kills its worker reports nothing. */
function checkAttempts({ retries }: Declared, { attempt, job }: Delivery<string>): void {
  const { maxAttempts = Infinity } = retries;
  if (!job?.maxAttempts && attempt - (job?.unstarted ?? 0) > maxAttempts)
    throw new DeadLetter(`no attempts left: the job allows ${maxAttempts}`);
}

/** An unknown name only fails the attempt, so that a newer worker can take the job. */
export function findJob(queue: JobQueue, { attributes }: Message): Declared {
  const job = queue.jobs.get(attributes.job ?? '');
  if (job) return job;
  throw asUnknownJob(new LanewayError(`unknown job ${JSON.stringify(attributes.job ?? '')}`, { code: 'unknown_job' }));
}

export function inThisProcess({ context }: JobQueue, options: WorkOptions = {}): Executor {
  return (job, delivery, timeoutMs) => {
    const running = new RunningJob(context.transport, job, delivery, {
      progress: (json) => (delivery.progress = json),
    });
    if (timeoutMs !== undefined) command.health?.noteCall(delivery, timeoutMs);
    const result = job.execute(delivery, running);
    const onTimeout = job.onTimeout ?? options.onTimeout;
    return timeoutMs === undefined
      ? result
      : withTimeout(result, [delivery], { ms: timeoutMs, onTimeout, warn: context.warn });
  };
}

/** Tells the broker which attempts are last by a declaration. A lost delivery harms the lowest limits most. */
function attemptLimits({ jobs }: JobQueue): URLSearchParams {
  const limits = [...jobs].flatMap(([name, { retries }]) =>
    retries.maxAttempts ? { name, limit: retries.maxAttempts } : [],
  );
  const header = new URLSearchParams();
  for (const { name, limit } of limits.sort((a, b) => a.limit - b.limit).slice(0, LIMITS_MAX)) {
    header.append(name, String(limit));
    if (String(header).length > LIMITS_BYTES_MAX) header.delete(name);
  }
  return header;
}

/** The broker keeps a job that other workers do not know while this one declares it. */
function declaredNames({ jobs }: JobQueue): string {
  let header = '';
  for (const name of [...jobs.keys()].sort()) {
    const longer = `${header}${header && '&'}${String(new URLSearchParams([[name, '']])).slice(0, -1)}`;
    if (longer.length <= NAMES_BYTES_MAX) header = longer;
  }
  return header;
}

type SourceOptions = Record<'prunesSchedules' | 'watchesRetry', boolean>;

/** Prepares the queue as part of the first receive, so that a worker waits for a broker that is down, and can stop meanwhile. */
class JobSource extends MessageSource {
  readonly #queue: JobQueue;
  readonly #options: SourceOptions;
  readonly #headers: Record<string, string> = { 'x-laneway-confirms-start': '1' };
  readonly #starts: Starts;
  /** A policy that someone sets later wins over the worker's delay too. */
  readonly #refreshRetry = remember(async () => {
    const info = await this.#queue.context.transport
      .request('GET /v1/queues/{id}', { parameter: this.queue })
      .catch(() => undefined);
    if (info) this.#queue.hasDefaultRetry = hasDefaultRetry(info);
  });
  #isPrepared = false;
  #namedJobs = 0;
  #sentLimits = new Map<string, string>();

  constructor(queue: JobQueue, leaseSeconds: number, concurrency: number, options: SourceOptions) {
    super(queue.context.transport, queue.name, leaseSeconds, concurrency);
    this.#queue = queue;
    this.#starts = new Starts(queue.context.transport, queue.name);
    this.#options = options;
  }

  override async receive(receive: Receive<string>): Promise<Received<string>> {
    if (!this.#isPrepared) await this.#prepare();
    // A job can be declared after the worker's start. Renewals carry the identity too.
    if (this.#namedJobs !== this.#queue.jobs.size) this.identity['x-laneway-job-names'] = declaredNames(this.#queue);
    this.#namedJobs = this.#queue.jobs.size;
    const received = await super.receive(receive, this.#headers);
    if (this.#options.watchesRetry && this.#queue.hasDefaultRetry) void this.#refreshRetry();
    for (const delivery of received.deliveries) {
      // A middleware can call the handler more than once.
      let confirmed: Promise<void> | undefined;
      if (delivery.job?.confirmStart) delivery.confirmStart = () => (confirmed ??= this.#starts.confirm(delivery));
    }
    received.mayPrefetchJobs = received.hints?.mayPrefetchJobs === true && !this.#hasUnsentLowLimit();
    return received;
  }

  /** The header has room for only some limits, and a job can be declared after the worker's start. */
  #hasUnsentLowLimit(): boolean {
    for (const [name, { retries }] of this.#queue.jobs) {
      const { maxAttempts = Infinity } = retries;
      if (maxAttempts < PREFETCH_ATTEMPTS_MIN && this.#sentLimits.get(name) !== String(maxAttempts)) return true;
    }
    return false;
  }

  async #prepare(): Promise<void> {
    const { context } = this.#queue;
    const info = await this.#readQueue();
    const limits = this.#queue.canDeadLetter ? attemptLimits(this.#queue) : undefined;
    if (limits?.size) this.#headers['x-laneway-job-attempts'] = String(limits);
    this.#sentLimits = new Map(limits);
    await putSchedules(this.#queue);
    await reportStaleSchedules(this.#queue, this.#options.prunesSchedules);
    if (info && !info.redrive) {
      context.warn(
        `the queue ${JSON.stringify(this.queue)} has no dead-letter queue, so failing jobs keep retrying unless they were sent with maxAttempts`,
      );
    }
    this.#isPrepared = true;
  }

  /** Creates the queue if it is missing. */
  async #readQueue(): Promise<MessageQueueInfo | undefined> {
    try {
      const info = await this.#queue.context.transport.request('GET /v1/queues/{id}', { parameter: this.queue });
      this.#queue.canDeadLetter = Boolean(info.redrive);
      this.#queue.limitsInFlight = Boolean(info.limits?.maxInFlight ?? info.limits?.perKey?.maxInFlight);
      this.#queue.hasDefaultRetry = hasDefaultRetry(info);
      return info;
    } catch (error) {
      // A worker's key may have the permission to receive, and not the one to read settings.
      if (isForbidden(error)) return undefined;
      if (!isMissingQueue(error)) throw error;
      await this.#queue.createIfMissing();
      return this.#readQueue();
    }
  }
}

/** Runs the jobs and workflows of `inline` in their sender, one at a time and without delays. */

import { AsyncLocalStorage } from 'node:async_hooks';

import { DeadLetter, LanewayError, Postpone, Sleep, Suspended } from '../errors.js';
import { fromJson } from '../from-json.js';
import { maxAttemptsOf } from '../job/context.js';
import { ATTEMPTS } from '../job/defaults.js';
import type { Declared, JobQueue } from '../job/queue.js';
import { inThisProcess } from '../job/worker.js';
import { Delivery } from '../message.js';
import { type Failed, failable } from '../worker/batcher.js';
import { originalOf } from '../worker/details.js';
import { type Entry, type Flow, type Step, type Store, hasEnded, stepOf } from './store.js';
import { batchHandlers } from './switches.js';
import { cancelDescendants, hasOutcome, openWaits, timeOut } from './waits.js';

/** Ends a job that sends or postpones itself for ever. */
const ATTEMPTS_PER_SEND_MAX = 10_000;

/** All that one send of the test sets off. */
interface Chain {
  readonly ids: string[];
  readonly errors: unknown[];
  attempts: number;
  isOver: boolean;
}

/** @internal */
export class Runner {
  readonly #store: Store;
  readonly #chain = new AsyncLocalStorage<Chain>();
  /** The latest sender of each queue is last. */
  readonly #queues = new Set<JobQueue>();
  readonly #runs = new Map<string, Promise<void>>();

  constructor(store: Store) {
    this.#store = store;
  }

  register(queues: readonly JobQueue[]): void {
    for (const queue of queues) {
      this.#queues.delete(queue);
      this.#queues.add(queue);
    }
  }

  /** Returns the errors of the jobs that failed. What a job sends runs after it, unless it is needed `now`. */
  async run(ids: readonly string[], now = false): Promise<unknown[]> {
    const outer = this.#chain.getStore();
    if (outer && !outer.isOver) {
      if (now) for (const id of ids) await this.#runOnce(id, outer);
      else outer.ids.push(...ids);
      return [];
    }
    const chain: Chain = { ids: [...ids], errors: [], attempts: 0, isOver: false };
    try {
      for (const id of chain.ids) await this.#chain.run(chain, () => this.#runOnce(id, chain));
    } finally {
      chain.isOver = true;
    }
    return chain.errors;
  }

  /** Lets these jobs and workflows run again. */
  forget(ids: readonly string[]): void {
    for (const id of ids) this.#runs.delete(id);
  }

  #runOnce(id: string, chain: Chain): Promise<void> | undefined {
    if (!this.#runs.has(id)) {
      const [entry, flow] = [this.#store.jobs.get(id) ?? this.#store.messages.get(id), this.#store.flows.get(id)];
      if (entry?.sent.state === 'ready') this.#runs.set(id, this.#runJob(entry, chain));
      if (flow) this.#runs.set(id, this.#runFlow(flow, chain));
    }
    return this.#runs.get(id);
  }

  /** A job without a handler here stays ready. */
  async #runJob(entry: Entry, chain: Chain): Promise<void> {
    const { sent } = entry;
    const queue = [...this.#queues].findLast(({ name, jobs }) => name === sent.queue && jobs.has(sent.name ?? ''));
    const job = queue?.jobs.get(sent.name ?? '');
    const takesBatches = !entry.isJob && batchHandlers.has(sent.queue);
    while ((takesBatches || (job && entry.isJob)) && sent.state === 'ready') {
      if (++chain.attempts > ATTEMPTS_PER_SEND_MAX)
        throw new LanewayError(`one send has led to over ${ATTEMPTS_PER_SEND_MAX} attempts`, { code: 'test_mode' });
      await (queue && job ? attempt(queue, job, entry) : attemptBatch(entry));
      if (entry.waits) await this.#runChildren(entry, chain);
    }
    if (hasEnded(sent.state)) cancelDescendants(entry);
    // A child's failure goes to its parent.
    if (sent.state === 'failed' && !entry.parent) chain.errors.push(sent.error);
  }

  async #runChildren(entry: Entry, chain: Chain): Promise<void> {
    for (const { sent } of [...entry.children.values()].flat()) await this.#runOnce(sent.id, chain);
    if (entry.sent.state === 'waiting' && hasOutcome(entry)) entry.sent.state = 'ready';
  }

  async #runFlow(flow: Flow, chain: Chain): Promise<void> {
    const tried = new Set<Step>();
    const before = (step: Step): string[] => step.after.map((name) => stepOf(flow, name).state);
    const next = (): Step | undefined => flow.steps.find((step) => !tried.has(step) && before(step).every(hasEnded));
    let isParked = false;
    for (let step = next(); step && flow.state === 'running'; step = next()) {
      tried.add(step);
      const isDue = {
        succeeded: before(step).every((state) => state === 'succeeded'),
        failed: before(step).includes('failed'),
        ended: true,
      }[step.when];
      step.state = isDue ? 'running' : 'skipped';
      for (const { sent, sleeps } of step.jobs)
        if (sent.state === 'waiting' && !sleeps) sent.state = isDue ? 'ready' : 'skipped';
      // The loop also reaches the jobs that these add.
      for (const { sent } of step.jobs) await this.#runOnce(sent.id, chain);
      const states = step.jobs.map(({ sent }) => sent.state);
      if (flow.onFailure === 'park' && states.includes('failed')) isParked = true;
      else if (step.state === 'running' && states.every(hasEnded))
        step.state = states.every((state) => state === 'succeeded') ? 'succeeded' : 'failed';
    }
    if (flow.state !== 'running') return;
    const states = flow.steps.map(({ state }) => state);
    if (isParked) flow.state = 'parked';
    else if (states.every(hasEnded)) flow.state = states.includes('failed') ? 'failed' : 'succeeded';
  }
}

async function attemptBatch({ sent, body }: Entry): Promise<void> {
  const attempt = ++sent.attempts;
  let failed: Failed;
  try {
    for (const handler of batchHandlers.get(sent.queue)?.values() ?? []) {
      const delivery = new Delivery({ ...sent, body, data: copyOf(sent.data), attempt }, '');
      await handler([failable(delivery)]);
      failed = delivery.failed ?? failed;
    }
    if (failed) throw failed.thrown;
    sent.state = 'succeeded';
  } catch (error) {
    sent.state = noteFailure(sent, error, ATTEMPTS);
  }
}

/** Under Jest, `structuredClone` returns objects of another context, which strict comparisons reject. */
function copyOf(data: unknown): unknown {
  if (typeof data !== 'object' || data === null) return data;
  if (Array.isArray(data)) return data.map(copyOf);
  return Object.fromEntries(Object.entries(data).map(([key, value]) => [key, copyOf(value)]));
}

function noteFailure(sent: Entry['sent'], error: unknown, maxAttempts: number): 'failed' | 'ready' {
  if (error instanceof Postpone || error instanceof Sleep) sent.attempts--;
  else sent.error = originalOf(error);
  return error instanceof DeadLetter || sent.attempts >= maxAttempts ? 'failed' : 'ready';
}

function noteSleep(entry: Entry, sleep: Sleep): 'waiting' | 'ready' {
  entry.sleeps = (entry.sleeps ?? 0) + 1;
  entry.waits = sleep instanceof Suspended ? sleep.waits : undefined;
  timeOut(entry);
  if (entry.hasUnseenWake) return 'ready';
  entry.signal = undefined;
  entry.events.add('wait', { waits: openWaits(entry), at: new Date().toISOString() });
  return 'waiting';
}

async function attempt(queue: JobQueue, job: Declared, entry: Entry): Promise<void> {
  const { sent, body, workflow, step, events } = entry;
  const progress = entry.progress === undefined ? undefined : fromJson(entry.progress);
  const wake = {
    sleeps: entry.sleeps,
    woken: entry.signal !== undefined,
    signal: fromJson(entry.signal ?? 'null'),
  };
  entry.hasUnseenWake = false;
  const record = {
    id: sent.id,
    ...wake,
    workflow,
    step,
    progress,
    outputs: events.output.length,
    memos: events.memos.length,
    maxAttempts: sent.options.maxAttempts as number | undefined,
  };
  const delivery = new Delivery(
    {
      ...sent,
      body,
      data: fromJson(body),
      attempt: ++sent.attempts,
      job: record,
      keepsLog: true,
      takesCosts: true,
    },
    sent.id,
  );
  events.start(sent.attempts, entry.resumes);
  [entry.resumes, entry.waits] = [false, undefined];
  let state: typeof sent.state = 'succeeded';
  sent.state = 'running';
  try {
    entry.result = await inThisProcess(queue)(job, delivery, job.timeoutMs);
    sent.result = fromJson(entry.result ?? 'null');
  } catch (error) {
    state = noteFailure(sent, error, maxAttemptsOf(job, delivery) ?? ATTEMPTS);
    entry.resumes = error instanceof Sleep || error instanceof Postpone;
    if (error instanceof Sleep) state = noteSleep(entry, error);
  }
  if (state === 'succeeded') events.dropUnconfirmed();
  entry.progress = delivery.progress ?? entry.progress;
  if (delivery.progress) events.add('progress', { value: fromJson(delivery.progress) });
  if (delivery.log) {
    const { lines = [], dropped = 0 } = entry.log ?? {};
    const added = delivery.log.lines.map(({ atMs, text }) => ({
      at: new Date(atMs).toISOString(),
      attempt: delivery.attempt,
      text,
    }));
    for (const line of added) events.add('log', line);
    entry.log = { lines: [...lines, ...added], dropped: dropped + delivery.log.dropped };
  }
  // It may have been cancelled meanwhile.
  if (sent.state === 'running') sent.state = state;
}

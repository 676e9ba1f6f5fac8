// A supervised worker with its handlers, a broker, and the faults between them.
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';

import { Broker, failure } from './broker.mjs';
import { Clock, Process } from './process.mjs';
import { checkLease, checkStart, checkWait } from './rules.mjs';

const OUTAGE_MS = 40_000;
const DRAIN_MS_MAX = 3_600_000;
const OUTCOME_DELAY_MS_MAX = 1_500;
const CODES = {
  400: 'bad_request',
  413: 'payload_too_large',
  429: 'overloaded',
  503: 'no_leader',
  507: 'storage_full',
};
const VERBS = { Sleep: 'sleep', Postpone: 'release', DeadLetter: 'dead-letter' };

const never = () => new Promise(() => {});

export function seededRandom(seed) {
  let count = 0;
  return () => createHash('sha256').update(`${seed} ${count++}`).digest().readUInt32BE() / 2 ** 32;
}

/** Each gets the `World`, the job, whether this is the job's first run, and the run with its `context`. */
export const HANDLERS = {
  return() {},
  wait: ({ process }, { ms }) => process.sleep(ms),
  throw: () => Promise.reject(new Error('thrown')),
  deadLetter: ({ library }) => Promise.reject(new library.DeadLetter('refused')),
  retryAfter: ({ library }, _, isFirst) => isFirst && Promise.reject(new library.RetryAfter(2_000)),
  postpone: ({ library }, { ms }, isFirst) => isFirst && Promise.reject(new library.Postpone(ms)),
  async sleep({ library, process }, { ms }, isFirst) {
    if (isFirst) throw await process.sleep(ms).then(() => new library.Sleep(5_000));
  },
  block: (world, { ms }) => world.block(ms),
  awaitAndBlock: (world, { ms }) => world.process.sleep(10).then(() => world.block(ms, true)),
  hang: ({ process }, _, isFirst) => isFirst && process.sleep(70_000),
  crash: (world, job) => world.process.sleep(50).then(() => world.crash(job)),
  async memo(world, job, isFirst, run) {
    const { process } = world;
    const call = async (key) => {
      if (!run.lease.verb && job.memos.some((memo) => memo.key === key)) world.violate(run, 'a stored call runs again');
      await run.context.emit(key);
      await process.sleep(job.ms / 4);
      await run.context.emit(key.toUpperCase());
      return key;
    };
    for (const key of 'abc') {
      if ((await run.context.memo(key, call, key)) !== key) world.violate(run, 'a memo has another value');
      await run.context.emit('.');
      run.emitted = `${run.emitted ?? ''}${key}${key.toUpperCase()}.`;
      if (isFirst && key === 'b') throw new Error('once');
    }
  },
  unknown: assert.fail,
};

/** No seed draws these. */
const SCRIPTED_HANDLERS = {
  async parent({ process, broker }, { child }) {
    while (broker.jobs[child].state !== 'succeeded') await process.sleep(100);
  },
  async blockOften(world, { child, ms }) {
    while (world.broker.jobs[child].state !== 'succeeded') await world.process.sleep(1_000).then(() => world.block(ms));
  },
  blockAndAwait: (world, job) => HANDLERS.awaitAndBlock(world, job).then(() => world.process.sleep(10)),
  /** It blocks in the response to the last of some round trips, so the worker's timer can come between two jobs. */
  async ioAndBlock(world, { ms, trips }) {
    await world.process.sleep(10);
    for (let trip = 0; trip < trips; trip++) await new Promise((resolve) => world.process.post(resolve));
    world.block(ms, true);
  },
  slowCrash: (world, { ms }) => world.process.sleep(ms).then(() => world.crash()),
};

export const EVENTS = {
  stop: (world) => world.process.post(() => world.stop()),
  cancel: (world) => world.broker.cancel(world.pick(world.broker.jobs)),
  concurrency: (world) => world.process.post(() => world.workers[0].setConcurrency(world.pick([1, 3, 8]))),
  outage: (world) => world.during((isOn) => (world.broker.hasQuorum = !isOn)),
  cutOff: (world) => world.during((isOn) => ((world.isCutOff = isOn), world.excuse('cut off'))),
  lowDisk: (world) => world.during((isOn) => (world.broker.isDiskLow = isOn)),
};

export class World {
  clock = new Clock();
  runs = [];
  log = [];
  requests = [];
  /** How long each stop took. */
  stopsMs = [];
  isCutOff = false;
  #plan;
  #violations = [];
  #blockedMs = 0;
  #stall = { ms: 0, until: 0 };
  #faultAt = -Infinity;
  #stoppedAt;
  #hadLowDisk = false;

  /**
   * A job has `does`, and perhaps `ms`, `key`, `readyAt`, the `maxAttempts` of its send and its `declared` options.
   * `events` has pairs of a time and a function. `fault(request)` may return a status, 'lost' or 'late'.
   * `checksWaits` is for plans in which no handler blocks, and the worker chooses its prefetch.
   */
  constructor(plan) {
    this.#plan = { seed: 0, events: [], workers: 1, fault() {}, ...plan };
    this.random = seededRandom(`world ${this.#plan.seed}`);
    const jobs = plan.jobs.map((job) => ({
      ...job,
      name: plan.options?.size ? undefined : [job.does, ...Object.entries(job.declared ?? {}).flat()].join('-'),
      limit: job.maxAttempts ?? job.declared?.maxAttempts ?? 10,
      onTimeout: job.declared?.onTimeout ?? plan.options?.onTimeout,
    }));
    this.broker = new Broker(this.clock, jobs, (lease, verb) => this.#onEnd(lease, verb));
  }

  pick = (values) => values[Math.floor(this.random() * values.length)];

  /** Runs until the queue is empty, and throws if a rule is broken. */
  async run() {
    // The turns of a process must begin in a microtask.
    await null;
    for (const [at, event] of this.#plan.events) this.clock.after(at, () => event(this));
    while (!this.broker.isDrained && this.#violations.length === 0) {
      assert(this.clock.now < DRAIN_MS_MAX, 'rule 7: the queue does not drain');
      if (!this.process?.isAlive) this.#start();
      await this.process.turn();
    }
    assert(this.#violations.length === 0, this.#violations[0]);
    return this;
  }

  violate({ lease }, text) {
    this.#report(lease, [text]);
  }

  during(set) {
    set(true);
    this.clock.after(OUTAGE_MS, () => set(false));
  }

  excuse(why) {
    for (const { lease } of this.broker.jobs) if (lease) lease.excuse ??= why;
  }

  /** The worker cannot come between handlers that have already started, nor renew a lease through a fault and a stall. */
  block(ms, hasAwaited = false) {
    const { now } = this.clock;
    this.#stall = { ms: ms + (now - this.#stall.until < 100 ? this.#stall.ms : 0), until: now + ms };
    const isFaulty = this.#blockedMs + 5_000 > now - this.#faultAt;
    if ((hasAwaited && this.#stall.ms > 10_000) || isFaulty) this.excuse('stall');
    for (const run of this.runs) run.wasBlocked = true;
    this.#blockedMs += ms;
    this.clock.advanceTo(now + ms);
  }

  /** A suspect is kept from last attempts only for a time, which begins with its lease. */
  crash({ expiries = 0, lease } = {}) {
    const isIsolated = this.clock.now - lease?.at < ([0, 0, 900, 900][expiries] ?? 59_900);
    this.excuse(isIsolated ? 'suspect' : 'crash');
    this.process.isAlive = false;
    return never();
  }

  stop() {
    this.#stoppedAt ??= this.clock.now;
    const { isEmbedded, cancelTimeoutMs } = this.#plan;
    Object.assign(this.process.load('./command/registry.js').command, { isExiting: !isEmbedded, cancelTimeoutMs });
    for (const worker of this.workers) worker.stop();
  }

  /** The time for which the event loop was not blocked. */
  get #freeMs() {
    return this.clock.now - this.#blockedMs;
  }

  #start() {
    const process = new Process(this.clock, this.random, (request, respond) => this.#serve(request, respond));
    this.process = process;
    this.#stoppedAt = undefined;
    this.library = process.load('./index.js');
    // With one node its timer does nothing, and would double the turns.
    process.load('./failover.js').Failover.prototype.watch = () => {};
    const note = (text) => this.log.push(text);
    const client = new this.library.Client({ urls: '127.0.0.1:1', logger: { warn: note, error: note } });
    const queue = client.messageQueue('q');
    const handle = (data, job) => this.#handle([{ data, attributes: job.attributes, signal: job.signal }], job);
    queue.job('other', handle);
    for (const [name, { does, declared }] of new Map(this.broker.jobs.map((job) => [job.name, job])))
      if (name && does !== 'unknown') queue.job(name, handle, declared);
    const options = { concurrency: 8, ...this.#plan.options };
    this.workers = Array.from({ length: this.#plan.workers }, () =>
      options.size ? queue.batchWorker((messages) => this.#handle(messages), options) : queue.jobWorker(options),
    );
    Promise.all(this.workers.map((worker) => worker.run())).then(
      () => this.#exit(process),
      (error) => this.#violations.push(`rule 7: the worker ended with ${error.stack}`),
    );
  }

  #exit(process) {
    if (this.#freeMs - this.#faultAt < 10_000 || this.broker.isDiskLow) this.excuse('stop during a fault');
    if (this.#plan.isEmbedded) for (const run of this.runs) if (run.isRunning()) run.lease.excuse ??= 'it runs on';
    this.stopsMs.push(this.clock.now - this.#stoppedAt);
    process.isAlive = false;
  }

  /** Every handler changes its data. A batch does what its last message says. */
  async #handle(messages, context) {
    const { process } = this;
    if (!process.isAlive) return never();
    let isFirst;
    const runs = messages.map(({ data, attributes, signal }) => {
      const lease = this.broker.leases.get(attributes.receipt);
      const earlier = this.runs.filter((run) => run.lease.job === lease.job);
      this.#report(lease, checkStart(lease.job, data, earlier));
      if (this.#plan.checksWaits) this.#report(lease, checkWait(lease, this.clock.now));
      data.price *= 100;
      isFirst = earlier.length === 0;
      const run = { lease, signal, context, isRunning: () => process.isAlive && run.endedAt === undefined };
      run.at = this.clock.now;
      run.beside = this.runs.filter((other) => other.isRunning()).length;
      signal.onabort = () => (run.hasFailed ||= signal.reason.code === 'handler_timeout');
      return (lease.run = run);
    });
    this.runs.push(...runs);
    const { job } = runs.at(-1).lease;
    let verb = 'ack';
    try {
      await (HANDLERS[job.does] ?? SCRIPTED_HANDLERS[job.does])(this, job, isFirst, runs.at(-1));
      return job.id;
    } catch (error) {
      verb = VERBS[error.name] ?? 'nack';
      throw error;
    } finally {
      for (const run of runs) {
        run.endedAt = this.#freeMs;
        run.gaveBack = verb === 'sleep' || verb === 'release';
        const counts = !run.signal.aborted || (verb === 'sleep' && !run.hasFailed);
        if (counts && (runs.length === 1 || verb === 'ack')) run.verb = verb;
        run.hasFailed ||= verb !== 'ack' && !run.gaveBack;
      }
    }
  }

  #serve(request, respond) {
    request.verb = request.path.split('?')[0].split('/').at(-1);
    request.json = JSON.parse(request.body ?? '{}');
    this.requests.push(request);
    this.#hadLowDisk ||= this.broker.isDiskLow;
    const items = request.json.receipts ?? request.json.ack ?? request.json.results ?? [];
    if (!['visibility', 'watch', 'append'].includes(request.verb))
      for (const item of items) this.#onSent(this.broker.leases.get(item.receipt ?? item));
    const fault = this.broker.hasQuorum ? this.#plan.fault(request) : 503;
    // A failed watch excuses nothing.
    if ((fault && request.verb !== 'watch') || this.isCutOff) this.#faultAt = this.#freeMs;
    if (this.isCutOff) return;
    const reply = (...response) =>
      this.clock.after(
        fault === 'late' ? 4_000 : 1,
        () => this.isCutOff || (fault === 'lost' ? respond() : respond(...response)),
      );
    if (CODES[fault] && (fault !== 413 || items.length > 1)) reply(fault, failure(CODES[fault]));
    else this.clock.after(1, () => this.broker.serve(request, reply));
  }

  #onSent(lease) {
    const { run, job } = lease;
    if (!run?.verb || run.verb === 'release' || run.isSent) return;
    run.isSent = true;
    const ms = this.#freeMs - run.endedAt;
    // An outcome waits for its job's output.
    const isHeld = job.does === 'memo' && (this.#freeMs - this.#faultAt < 60_000 || this.#hadLowDisk);
    if (ms > OUTCOME_DELAY_MS_MAX && job.key !== 'group' && !isHeld)
      this.#report(lease, [`rule 2: its outcome waited ${ms} ms`]);
  }

  #onEnd(lease, verb) {
    const { job, excuse } = lease;
    lease.verb = verb;
    if (verb === 'expiry' && !lease.confirmStart)
      job.lostLastAttempt ||= excuse && excuse !== 'suspect' && job.attempts >= job.limit;
    this.#report(lease, checkLease(lease, verb));
  }

  #report({ job, receipt }, violations) {
    for (const text of violations) this.#violations.push(`${text} (${job.does}, ${receipt}, at ${this.clock.now} ms)`);
  }
}

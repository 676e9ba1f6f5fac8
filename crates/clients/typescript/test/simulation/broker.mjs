// One standard queue with the defaults for jobs. Of the jobs with the same group or unique key, one runs at a time.
import assert from 'node:assert/strict';

const ATTEMPTS = 10;
const TICK_MS = 100;
const QUEUE = {
  redrive: { maxReceiveCount: ATTEMPTS },
  retry: { delay: 1, backoff: 'exponential', maxDelay: 3600 },
  deadLetterOnRetention: true,
};

export const failure = (code) => ({ error: { code, message: code, retryable: false } });

/** A repeat must be unchanged. */
function append(job, { at, output, memos }) {
  const [stored, added] = output ? [job.output, output] : [job.memos, memos];
  if (at === stored.length) stored.push(...added);
  else assert.deepEqual(stored.slice(at), added);
}

export class Broker {
  /** By receipt, also after they have ended. */
  leases = new Map();
  /** Without it, leases do not run out. */
  hasQuorum = true;
  isDiskLow = false;
  #clock;
  #onEnd;

  /** `onEnd(lease, verb)` hears of the end of each lease. */
  constructor(clock, sent, onEnd) {
    this.#clock = clock;
    this.#onEnd = onEnd;
    const initial = { state: 'ready', readyAt: 0, attempts: 0, deliveries: 0, expiries: 0, unconfirmed: 0 };
    this.jobs = sent.map((job, id) => ({ ...initial, ...job, id: String(id), output: [], memos: [] }));
    this.#tick();
  }

  get isDrained() {
    return this.jobs.every(({ state }) => state !== 'ready' && state !== 'running');
  }

  cancel(job) {
    if (job.lease) this.#end(job.lease, 'cancel');
    else if (job.state === 'ready') job.state = 'cancelled';
  }

  serve(request, respond) {
    const { verb, json, headers, path } = request;
    if (verb === 'health') return respond(200, { status: 'healthy', featureLevel: 9 });
    if (verb === 'watch') return this.#watch(request, respond);
    if (verb === 'memos') return this.#readMemos(json, respond);
    if (json.receipts) return respond(200, { results: json.receipts.map((item) => this.#settle(verb, item)) });
    if (path.startsWith('/v1/jobs/')) return respond(200, { state: this.jobs[verb].state });
    if (verb !== 'receive') return respond(200, { q: QUEUE, schedules: { schedules: [] }, livez: {} }[verb]);
    if (json.prefetch && json.waitTime) return respond(400, failure('bad_request'));
    const lost = headers['x-laneway-lost-receives'] ?? '';
    for (const { lease } of this.jobs) if (lease && lost.includes(lease.receiveId)) this.#end(lease, 'release');
    const acks = (json.ack ?? json.results)?.map((item) => this.#settle('ack', item));
    const deadline = this.#clock.now + json.waitTime * 1000;
    const poll = () => {
      if (!request.isOpen()) return;
      const messages = this.hasQuorum ? this.#receive(request) : [];
      if (messages.length === 0 && this.#clock.now < deadline) return this.#clock.after(TICK_MS, poll);
      const leases = messages.map(({ receipt }) => this.leases.get(receipt));
      const mayPrefetchJobs = leases.every(({ mayWait }) => mayWait);
      const hints = { mayPrefetch: false, needsBackoff: false, mayPrefetchJobs };
      if (json.prefetch && !mayPrefetchJobs)
        for (const { receipt } of messages.splice(json.maxMessages - json.prefetch)) this.#settle('release', receipt);
      request.onRead = () => messages.forEach(({ receipt }) => (this.leases.get(receipt).readAt = this.#clock.now));
      respond(200, { messages, acks, hints: leases.length > 0 ? hints : undefined });
    };
    poll();
  }

  #readMemos({ receipt, cursor = '0' }, respond) {
    const { job } = this.leases.get(receipt);
    if (job.lease?.receipt !== receipt) return respond(409, failure('receipt_expired'));
    const [memo, next] = job.memos.slice(Number(cursor));
    respond(200, { memos: [memo], nextCursor: next ? String(Number(cursor) + 1) : null });
  }

  #watch({ json, isOpen }, respond) {
    const deadline = this.#clock.now + json.waitTime * 1000;
    const poll = () => {
      const ended = json.receipts.filter((receipt) => this.leases.get(receipt).job.lease?.receipt !== receipt);
      if (ended.length > 0 || this.#clock.now >= deadline) respond(200, { ended });
      else if (isOpen()) this.#clock.after(TICK_MS, poll);
    };
    poll();
  }

  #receive({ json, headers }) {
    const declared = new URLSearchParams(headers['x-laneway-job-attempts']);
    const messages = [];
    for (const job of this.jobs) {
      if (messages.length === json.maxMessages) break;
      if (job.state !== 'ready' || job.readyAt > this.#clock.now) continue;
      if (job.key && this.jobs.some(({ key, lease }) => lease && key === job.key)) continue;
      const { id, name, maxAttempts, expiries, progress } = job;
      const limit = maxAttempts ?? declared.get(name) ?? ATTEMPTS;
      const isLast = ++job.attempts >= limit;
      const confirmStart = isLast && 'x-laneway-confirms-start' in headers;
      const receipt = `${id}.${++job.deliveries}`;
      const receiveId = headers['x-laneway-receive-id'];
      job.state = 'running';
      job.lease = { job, receipt, receiveId, confirmStart, at: this.#clock.now, leftMs: json.visibilityTimeout * 1000 };
      job.lease.mayWait = Boolean(name) && job.attempts === 1 && limit >= 5 && !job.key;
      this.leases.set(receipt, job.lease);
      job.lease.firstPlace = job.output.length;
      const lengths = { outputs: job.output.length, memos: job.memos.length };
      messages.push({
        messageId: id,
        receipt,
        body: '{"price":5}',
        groupId: job.key === 'group' ? job.key : undefined,
        receiveCount: job.attempts,
        attributes: { job: name, receipt },
        job: name && { id, maxAttempts, confirmStart, expiries, progress, unique: job.key === 'unique', ...lengths },
      });
    }
    return messages;
  }

  #settle(verb, item) {
    const lease = this.leases.get(item.receipt ?? item);
    if (lease.job.lease !== lease) return failure('receipt_expired');
    if (['sleep', 'append'].includes(verb) && this.isDiskLow) return failure('storage_full');
    if (verb === 'start') lease.confirmStart = false;
    else if (verb === 'append') append(lease.job, item);
    else if (verb === 'visibility') lease.leftMs = item.visibilityTimeout * 1000;
    else this.#end(lease, verb, item);
    lease.job.progress = item.progress ?? lease.job.progress;
    return { ok: true };
  }

  #end(lease, verb, item = {}) {
    const { job } = lease;
    const isUnknown = item.reason === 'unknownJob';
    const isFree =
      ['release', 'sleep'].includes(verb) ||
      (verb === 'expiry' && lease.confirmStart && ++job.unconfirmed < 6) ||
      (isUnknown && job.maxAttempts < ATTEMPTS && job.deliveries < ATTEMPTS);
    if (isFree) job.attempts--;
    else job.expiries = verb === 'expiry' ? job.expiries + 1 : 0;
    const ends = { ack: 'succeeded', 'dead-letter': 'failed', cancel: 'cancelled' };
    job.state = ends[verb] ?? (job.attempts < (job.maxAttempts ?? ATTEMPTS) ? 'ready' : 'failed');
    job.readyAt = this.#clock.now + 1000 * (item.delay ?? Number(verb === 'nack'));
    job.lease = undefined;
    lease.item = item;
    this.#onEnd(lease, verb);
  }

  #tick() {
    for (const { lease } of this.jobs)
      if (lease && this.hasQuorum && (lease.leftMs -= TICK_MS) < 0) this.#end(lease, 'expiry');
    this.#clock.after(TICK_MS, () => this.#tick());
  }
}

// The TypeScript agent of `cargo xtask libraries`. It takes one JSON argument, and prints one JSON event per line.
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

const { Client, DeadLetter, LanewayError, Postpone, RetryAfter } = createRequire(import.meta.url)('laneway');

const BURST = 4;
const job = JSON.parse(process.argv[2]);
const client = new Client({ timeoutMs: job.timeoutMs });
const queue = job.kind === 'lane' ? client.laneQueue(job.queue) : client.messageQueue(job.queue);
/** @type {Set<string>} */
const retried = new Set();

/** @param {object} event */
function print(event) {
  console.log(JSON.stringify(event));
}

/** @param {string} lane */
async function produce(lane) {
  const options = job.kind === 'lane' ? { lane } : job.kind === 'fifo' ? { group: lane } : {};
  for (let first = 0; first < job.count; first += BURST) {
    const burst = Array.from({ length: Math.min(BURST, job.count - first) }, async (_, index) => {
      await queue.send({ lane, n: first + index }, options);
      print({ event: 'sent', lane, n: first + index });
    });
    await Promise.all(burst);
    await sleep(job.pauseMs ?? 0);
  }
}

/** @param {{id: string, attempt: number, signal: AbortSignal, data: {lane: string, n: number, sleepMs?: number, do?: string}}} message */
async function handle(message) {
  const { id, attempt, signal, data } = message;
  const { lane, n } = data;
  print({ event: 'start', lane, n, attempt });
  try {
    if (data.sleepMs) await sleep(data.sleepMs, undefined, { signal });
  } catch (error) {
    print({ event: 'cancelled', lane, n });
    throw error;
  }
  if (data.do === 'forward') {
    const output = `${job.queue}-out`;
    const transaction = client.transaction().ack(message).send(output, n);
    await transaction.send(client.messageQueue(output), n, { delayMs: 3_600_000 }).commit();
  }
  if (data.do === 'crash') process.exit(3);
  if (data.do === 'fail') throw new Error('poison');
  if (data.do === 'deadLetter') throw new DeadLetter('rejected');
  if (data.do === 'retryOnce' && !retried.has(id)) {
    retried.add(id);
    throw new RetryAfter(1000);
  }
  if (data.do === 'postponeOnce' && !retried.has(id)) {
    retried.add(id);
    throw new Postpone(1000);
  }
  print({ event: 'done', lane, n });
}

async function holdLock() {
  print({ event: 'start' });
  await sleep(1000);
  print({ event: 'done' });
}

/**
 * @typedef {object} Job
 * @property {AbortSignal} signal
 * @property {(value: number) => void} progress
 * @property {(step: string) => Promise<number[]>} results
 * @property {(step: string, calls: unknown[][]) => Promise<number>} add
 */

async function runJobs() {
  const double = queue.job('double', (/** @type {{n: number}} */ { n }) => 2 * n);
  const plan = queue.job('plan', async (/** @type {unknown} */ _, /** @type {Job} */ running) => {
    const calls = Array.from({ length: 10 }, (_item, n) => [String(n), double.call({ n })]);
    await running.add('double', calls);
  });
  const total = queue.job('total', async (/** @type {unknown} */ _, /** @type {Job} */ running) =>
    (await running.results('double')).reduce((sum, n) => sum + n, 0),
  );
  const hang = queue.job('hang', async (/** @type {unknown} */ _, /** @type {Job} */ running) => {
    while (!running.signal.aborted) {
      running.progress(Date.now());
      await sleep(100);
    }
    print({ event: 'cancelled' });
  });
  if (job.role === 'workJobs') {
    await queue.workJobs();
    return;
  }
  const doubled = await double.send({ n: 21 });
  print({ event: 'sent' });
  print({ event: 'done', n: await doubled.result() });
  const flow = client.workflow();
  flow.step('plan', [plan.call()]);
  flow.step('double', [], { after: ['plan'] });
  flow.step('total', [total.call()], { after: ['double'] });
  const started = await flow.start();
  await started.wait();
  for (const n of await started.results('total')) print({ event: 'done', n });
  const hanging = await hang.send();
  while ((await hanging.status()).progress === null) await sleep(100);
  await hanging.cancel();
}

try {
  if (job.role === 'limit') {
    const rate = { count: 10, perSeconds: 86_400 };
    await (job.kind === 'lane' ? queue.setRate(job.group, rate) : queue.create({ limits: { rate } }));
  } else if (job.role === 'schedule') {
    await client.schedule(job.queue).put(1, { queue: job.queue, cron: '@daily' });
  } else if (job.role === 'park') {
    await queue.create({ leaseExpiryLimit: 1, onExhausted: 'park' });
  } else if (job.role === 'lock') {
    await client.lock(job.queue).hold(holdLock, { ttlMs: 900_000 });
  } else if (job.role === 'workJobs' || job.role === 'callJobs') {
    await runJobs();
  } else if (job.role === 'produce') {
    await Promise.all(Array.from({ length: job.lanes }, (_, index) => produce(`l${index}`)));
  } else {
    const group = job.kind === 'lane' ? { group: job.group } : {};
    const { concurrency, prefetch, leaseSeconds } = job;
    const timeoutMs = job.handlerSeconds && job.handlerSeconds * 1000;
    await queue.work(handle, { ...group, concurrency, prefetch, leaseSeconds, timeoutMs });
  }
} catch (error) {
  if (!(error instanceof LanewayError)) throw error;
  const { code, retryable } = /** @type {{code: string, retryable: boolean}} */ (error);
  console.error(error);
  print({ event: 'error', code, retryable });
  process.exitCode = 1;
} finally {
  await client.close();
}

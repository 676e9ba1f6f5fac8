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
async function handle({ id, attempt, signal, data }) {
  const { lane, n } = data;
  print({ event: 'start', lane, n, attempt });
  try {
    if (data.sleepMs) await sleep(data.sleepMs, undefined, { signal });
  } catch (error) {
    print({ event: 'cancelled', lane, n });
    throw error;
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

try {
  if (job.role === 'produce') {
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

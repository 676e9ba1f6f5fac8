// Jobs for the tests of an operator's flags.
import { executionAsyncId } from 'node:async_hooks';
import { once } from 'node:events';
import { existsSync, writeSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { Client, Postpone, RetryAfter } from 'laneway';

const { QUEUE, GO, LOGGER } = process.env;

function blockUntil(file) {
  while (!existsSync(file)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
}

async function appears(file) {
  while (!existsSync(file)) await sleep(10);
}

// Node.js opens it at its first use, and it would then keep the context of that job.
const { stdout } = process;
const print = (level) => (text) => stdout.write(`${JSON.stringify({ level, text })}\n`);
const logger = { info: print('info'), warn: print('warn'), error: print('error') };
if (LOGGER === 'throws') logger.info = () => null.field;
if (LOGGER === 'silent') for (const level of ['log', 'info', 'warn', 'error']) console[level] = () => {};
if (process.env.LOADS_SLOWLY) blockUntil(GO);
if (process.env.NEVER_LOADS) await (print('loading')(''), appears(GO));
if (process.env.REJECTS) void appears(GO).then(() => Promise.reject(new Error('the module has failed')));

const client = new Client({ logger });
const queue = client.messageQueue(QUEUE);
const last = client.messageQueue(`${QUEUE}-next`).job('last', () => print('last')(''));

queue.job('group', (_, job) => job.group);
queue.job('echo', (text) => text);
queue.job('report', (_, job) => [1, 2].forEach(() => job.progress('x'.repeat(4_096))));
queue.job('lookalike', () => Promise.reject(new Error('unknown job "x"')));
queue.job('first', () => sleep(1_500).then(() => void last.send()));
queue.job('postpone', () => Promise.reject(new Postpone(3_600_000)));
queue.job('later', () => Promise.reject(new RetryAfter(3_600_000)));

const block = () => (print('blocking')(''), blockUntil(GO));
queue.job('block', block);
queue.job('block-in-time', block, { timeoutMs: 600_000 });
queue.job('hang', () => appears(GO), { timeoutMs: 100, onTimeout: 'wait', maxAttempts: 1 });

queue.job('save', async ({ ms }, job) => {
  job.progress('started');
  await once(job.signal, 'abort');
  await sleep(ms);
  job.progress('saved');
});

queue.job('tick', async (_, job) => {
  job.progress('started');
  process.on('exit', () => (print('exiting')(''), blockUntil(GO)));
  for (;;) await sleep(10).then(print('tick'));
});

queue.job(
  'crash',
  ({ lines, how }, job) => {
    for (let line = 0; line < lines; line++) job.log(String(line));
    if (how === 'exit') process.exit(3);
    if (how === 'kill') process.kill(process.pid, 'SIGKILL');
    return new Promise(() => setTimeout(() => null.field));
  },
  { maxAttempts: 1 },
);

let quickJobs = 0;
queue.job('quick', async (n) => {
  print('quick')(n);
  if (++quickJobs !== 100) return;
  await (process.env.PURGES ? queue.purgeWaiting() : queue.pause());
  print('stopped')(n);
});

// Like a Redis client, it rejects a command in a callback of its connection, which the first user has opened.
const commands = [];
const connect = () => setInterval(() => commands.shift()?.(new Error('WRONGTYPE')), 10);
if (process.env.CONNECTS_AT_ONCE) connect();
queue.job('connect', async (_, job) => {
  if (!process.env.CONNECTS_AT_ONCE) connect();
  job.progress('started');
  await appears(GO);
  return job.attempt;
});
queue.job('forget', () => (void new Promise((_, reject) => commands.push(reject)), appears(GO)), { maxAttempts: 1 });

// The promise of `then` is its job's, although the query's connection rejects it.
const query = { then: (_, reject) => commands.push(reject) };
queue.job('query', () => (void Promise.resolve().then(() => query), appears(GO)), { maxAttempts: 1 });
queue.job('awaits', async () => (await null, executionAsyncId()));

queue.job('stray', () => void appears(GO).then(() => Promise.reject(new Error('stray'))));
queue.job('pid', () => process.pid);
queue.job(
  'outlive',
  async (_, job) => {
    job.progress(process.pid);
    process.on('exit', () => writeSync(2, 'the exit listener ran\n'));
    void Promise.reject(new Error('forgotten'));
    await once(job.signal, 'abort');
    await appears(`${GO}-later`);
    // This reaches the broker only if the attempt still has its lease.
    job.progress('runs on');
    await appears(GO);
  },
  { maxAttempts: 1 },
);
queue.job('later-job', async (_, job) => {
  job.progress('started');
  await appears(`${GO}-later`);
  return job.attempt;
});

const held = [];
queue.job(
  'hold',
  () => {
    const body = Buffer.alloc(1 << 20);
    held.push(new WeakRef(body));
    throw Object.assign(new Error('too large'), { body });
  },
  { maxAttempts: 1 },
);
queue.job('listen', async ({ stops }, job) => {
  const replies = client.messageQueue(`${QUEUE}-replies`);
  await replies.create();
  await replies.send(1);
  const handler = () => (stops ? worker.stop() : (job.progress('started'), appears(GO)));
  const worker = replies.worker(handler);
  held.push(new WeakRef(handler));
  await worker.run();
});
queue.job('held', () => (globalThis.gc(), held.filter((body) => body.deref()).length));

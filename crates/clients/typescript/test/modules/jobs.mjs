// Loaded by the worker command's tests, which name the queue.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { Client, DeadLetter, RetryAfter } from 'laneway';

if (existsSync(process.env.BROKEN_IF ?? '')) throw new Error('a bad deployment');
if (existsSync(`${process.env.BROKEN_IF}-hangs`)) await new Promise(() => {});

const queue = new Client().messageQueue(process.env.QUEUE);

async function appears(file) {
  while (!existsSync(file)) await sleep(10);
}

queue.job('pid', () => process.pid);
queue.job('once', () => console.error('once has run'), { maxAttempts: 1 });
queue.job('reject', ({ text }) => Promise.reject(new DeadLetter(text)));
queue.job('throw', () => null.field, { maxAttempts: 1 });
queue.job('exit', () => process.exit(3), { maxAttempts: 1 });
queue.job('resume', (_, job) => {
  if (job.attempt > 1) return job.lastProgress;
  for (const n of [1, 2, 3]) job.progress(n);
  throw new RetryAfter(0);
});
queue.job('wait', async ({ file }, job) => {
  job.progress(process.pid);
  await appears(file);
  return job.attempt;
});
queue.job('program', (_, job) => {
  const program = spawn('sleep', ['120'], { stdio: 'ignore' });
  job.progress(program.pid);
  return once(program, 'exit');
});
queue.job('timer', () => new Promise(() => setTimeout(() => null.field)), { maxAttempts: 1 });

/** Blocks its thread without using the processor. */
function block({ ms }, job) {
  job.progress(process.pid);
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
  return job.attempt;
}
queue.job('block', block);
queue.job('overrun', block, { timeoutMs: 1_000, maxAttempts: 1 });

queue.job('forget', ({ file }) => void (file ? appears(file) : Promise.resolve()).then(() => null.field), {
  maxAttempts: 1,
});
queue.job('busy', (_, job) => {
  if (job.attempt === 1) throw new RetryAfter(0, 'busy', { cause: new RangeError('429') });
  throw new DeadLetter('enough');
});

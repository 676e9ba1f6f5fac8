// The jobs of slow_workers.py. unruly_jobs.py has the same ones.
const { appendFileSync, existsSync } = require('node:fs');
const { setTimeout } = require('node:timers/promises');
const { Client, Sleep } = require('../../typescript');

const queue = new Client().messageQueue('jobs');

function note(event, { attempt, sleeps }, n) {
  appendFileSync('events', `${JSON.stringify({ event, n, attempt, sleeps, pid: process.pid })}\n`);
}

/** The job waits while the file `hold` exists, even if it is cancelled. */
function declare(name, act) {
  queue.job(name, async ({ n, hold }, job) => {
    note('start', job, n);
    await setTimeout(10);
    while (existsSync(hold)) await setTimeout(100);
    note('resume', job, n);
    act(job);
    return 2 * n;
  });
}

declare('plain', () => {});
declare('block', () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 4000));
declare('sleep', (job) => {
  if (!job.sleeps) throw new Sleep(10_000);
});
declare('crash', () => process.kill(process.pid, 'SIGKILL'));

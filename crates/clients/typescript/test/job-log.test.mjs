// A job's log, from `job.log` and from `console`.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';

import { Client, DeadLetter, Postpone, RetryAfter, Sleep } from 'laneway';
import { inline, testJob } from 'laneway/testing';

import { connect, startProxy, until, url } from './support.mjs';

let queues = 0;

const linesOf = ({ log }) => log?.lines.map(({ attempt, text }) => `${attempt} ${text}`) ?? [];

/** Returns the status of the job, once it has ended. */
async function run(t, urls, handler) {
  const queue = connect(t, { urls }).messageQueue(`log${queues++}`);
  const handle = await queue.job('work', handler).send({});
  const worker = queue.jobWorker();
  await Promise.race([worker.run(), handle.result().catch(() => {})]);
  worker.stop();
  await worker.run();
  return handle.status();
}

function throughAllOutcomes(last = undefined) {
  const errors = [new RetryAfter(0), new Postpone(0), new Sleep(0), last];
  return (_, job) => {
    const error = errors.shift();
    job.log(error?.name ?? 'done');
    if (error) throw error;
  };
}

test('lines travel with every outcome', async (t) => {
  for (const last of [undefined, new DeadLetter('no')]) {
    const status = await run(t, url, throughAllOutcomes(last));
    assert.deepEqual(linesOf(status), ['1 RetryAfter', '2 Postpone', '2 Sleep', `2 ${last?.name ?? 'done'}`]);
  }
});

test('a request that is refused with logs goes again without', async (t) => {
  for (const status of [400, 413, 429]) {
    const proxy = await startProxy(t, ({ body }) => (body.includes('atMs') ? { status, body: {} } : undefined));
    const { state, attempts, log } = await run(t, proxy.url, throughAllOutcomes());
    assert.deepEqual([state, attempts, log], ['succeeded', 2, undefined]);
  }
});

test('the last lines are kept whatever they hold', async (t) => {
  const values = [...Array(10).fill('€'.repeat(2000)), 'a\ud800\0', { b: 1n }];
  const { log } = await run(t, url, (_, job) => values.forEach((value) => job.log(value)));
  const texts = [...Array(3).fill('€'.repeat(1365)), 'a\ufffd\0', '{ b: 1n }'];
  assert.deepEqual([log.lines.map(({ text }) => text), log.dropped], [texts, 7]);
});

function start(t, ...flags) {
  const [cwd, name] = [mkdtempSync(join(tmpdir(), 'laneway-log-')), `log${queues++}`];
  const files = ['../dist/bin.js', 'modules/logging.mjs'].map((path) => fileURLToPath(new URL(path, import.meta.url)));
  const env = { ...process.env, LANEWAY_URL: url, QUEUE: name };
  const child = spawn(process.execPath, [...files, ...flags], { cwd, env, stdio: ['ignore', 'ignore', 'pipe'] });
  t.after(() => (child.kill('SIGKILL'), rmSync(cwd, { recursive: true })));
  const queue = connect(t).messageQueue(name);
  const worker = { printed: '', job: (name) => queue.job(name, () => {}) };
  child.stderr.setEncoding('utf8').on('data', (text) => (worker.printed += text));
  return worker;
}

for (const mode of ['--concurrency', '--processes']) {
  test(`${mode}: the flag gives each job its own output, and still prints it`, async (t) => {
    const worker = start(t, '--capture-logs', mode, '2');
    const meet = worker.job('meet');
    for (const [number, handle] of [await meet.send({ number: 0 }), await meet.send({ number: 1 })].entries()) {
      await handle.result();
      assert.deepEqual(linesOf(await handle.status()), [`1 before ${number}`, `1 after { number: ${number} }`]);
    }
    await until(() => worker.printed.includes('after { number: 1 }'));
  });
}

test('a child that dies or hangs keeps its lines', async (t) => {
  const worker = start(t, '--processes', '2');
  const [dying, hanging] = [await worker.job('die').send({}), await worker.job('hang').send({})];
  await assert.rejects(dying.result(), { state: 'failed' });
  assert.deepEqual(linesOf(await dying.status()), ['1 last', '1 words']);
  await until(async () => (await hanging.status()).log);
  assert.deepEqual(linesOf(await hanging.status()), ['1 first']);
});

test('a test sees the lines without a broker', async () => {
  const work = new Client({ urls: url }).messageQueue('q').job('work', (_, job) => job.log('direct'));
  const job = testJob();
  await work.run({}, job);
  assert.deepEqual(job.logged, ['direct']);
  const mode = inline();
  try {
    assert.deepEqual(linesOf(await (await work.send({})).status()), ['1 direct']);
  } finally {
    mode.stop();
  }
});

// A job is safe whoever sends it: limits, unknown names, progress, cancels and deploys.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';

import { DeadLetter, Postpone, RetryAfter } from 'laneway';
import { inline, testJob } from 'laneway/testing';

import { connect, range, startProxy, timelineOf, until } from './support.mjs';

const FORBIDDEN = { status: 403, body: {} };
const fail = () => Promise.reject(new Error('boom'));
let queues = 0;

/** `create` makes the queue as an operator would. `work` runs a worker, whose lines and requests are kept. */
async function setUp(t, { fault = () => undefined, canReadQueue = true, settings = { jobDefaults: true } } = {}) {
  const name = `safety${queues++}`;
  const admin = connect(t).messageQueue(name);
  await admin.create(settings);
  const proxy = await startProxy(t, (request) =>
    !canReadQueue && request.path === `/v1/queues/${name}` ? FORBIDDEN : fault(request),
  );
  const [warnings, errors] = [[], []];
  const logger = { warn: (text) => warnings.push(text), error: (text) => errors.push(text) };
  const queue = connect(t, { urls: proxy.url, logger }).messageQueue(name);
  const work = (options) => {
    const worker = queue.jobWorker(options);
    const ended = worker.run();
    return () => (worker.stop(), ended);
  };
  const sent = (verb) => proxy.requests.filter(({ path }) => path.endsWith(`/${verb}`));
  const items = (verb) => sent(verb).flatMap(({ body }) => JSON.parse(body).receipts);
  const warned = (part) => warnings.filter((text) => text.includes(part));
  return { admin, queue, work, sent, items, warned, errors };
}

const hasState = (handle, state) => until(async () => (await handle.status()).state === state);

for (const canReadQueue of [true, false]) {
  const key = canReadQueue ? 'can' : 'cannot';

  test(`a job's limit ends it without a dead-letter queue, if the key ${key} read the queue`, async (t) => {
    const { queue, work, warned, errors } = await setUp(t, { canReadQueue, settings: {} });
    const handles = [
      await queue.job('once', fail, { maxAttempts: 1 }).send(),
      await queue.job('hopeless', () => Promise.reject(new DeadLetter('boom')), { maxAttempts: 5 }).send(),
      await queue.job('large', () => 'x'.repeat(1 << 20), { maxAttempts: 5 }).send(),
    ];
    const stop = work();
    for (const handle of handles) {
      await hasState(handle, 'failed');
      assert.equal((await handle.status()).attempts, 1);
    }
    await stop();
    assert.equal(errors.filter((text) => text.includes('failed for the last time')).length, 3);
    assert.equal(warned('keep retrying unless they were sent with maxAttempts').length, Number(canReadQueue));
    assert.deepEqual(warned('--dlq'), []);
  });

  test(`a job without a limit backs off and warns once, if the key ${key} read the queue`, async (t) => {
    const { admin, queue, work, sent, warned, errors } = await setUp(t, { canReadQueue, settings: {} });
    queue.job('spent', fail, { maxAttempts: 1 });
    queue.job('hopeless', () => Promise.reject(new DeadLetter('boom')));
    queue.job('invalid', fail, { schema: { '~standard': { validate: () => ({ issues: [{ message: 'no' }] }) } } });
    const handles = await Promise.all(['spent', 'hopeless', 'invalid'].map((name) => admin.declare(name).send()));
    const stop = work({ retryDelayMs: 600_000 });
    for (const handle of handles) {
      await hasState(handle, 'waiting');
      assert.equal((await handle.status()).attempts, 1);
    }
    await stop();
    assert.deepEqual([sent('dead-letter'), errors], [[], []]);
    assert.equal(warned(`laneway ctl queue update ${queue.name} --dlq`).length, 1);
  });
}

test('a worker that cannot read the queue runs no job past its declared limit', async (t) => {
  const { admin, queue, work, items } = await setUp(t, { canReadQueue: false, settings: {} });
  let runs = 0;
  queue.job('charge', () => (runs++, fail()), { maxAttempts: 1 });
  await admin.declare('charge').send();
  const stop = work({ retryDelayMs: 1 });
  await until(() => items('nack').length >= 2);
  await stop();
  assert.equal(runs, 1);
  assert.match(items('nack')[1].error, /no attempts left/);
});

test('a worker warns once of an unknown job, and never reports it as lost', async (t) => {
  const { admin, queue, work, items, warned, errors } = await setUp(t, { canReadQueue: false });
  queue.job('mine', () => {});
  const other = admin.declare('other');
  await Promise.all([other.send(), other.send({}, { maxAttempts: 1 })]);
  const stop = work();
  await until(() => items('nack').length >= 3);
  await stop();
  for (const { error, reason } of items('nack'))
    assert.deepEqual([error, reason], ['unknown job "other"', 'unknownJob']);
  assert.equal(warned('unknown job').length, 1);
  assert.equal(warned('its own queue').length, 1);
  assert.deepEqual(errors, []);
});

test("a handler's error that reads like an unknown job uses its attempt", async (t) => {
  const { queue, work, warned } = await setUp(t);
  const text = 'unknown job "x"';
  const handles = [
    await queue.job('error', () => Promise.reject(new Error(text))).send({}, { maxAttempts: 1 }),
    await queue.job('retry', () => Promise.reject(new RetryAfter(0, text))).send({}, { maxAttempts: 1 }),
  ];
  const stop = work();
  for (const handle of handles) {
    await hasState(handle, 'failed');
    assert.equal((await timelineOf(handle)).length, 1);
  }
  await stop();
  assert.deepEqual(warned('its own queue'), []);
});

test('receives and renewals name the declared jobs, in whole names of up to 4,096 bytes', async (t) => {
  const { queue, work, sent } = await setUp(t);
  const handle = await queue.job('b é&', (_, job) => job.progress(1)).send();
  queue.job('a', () => {});
  const stop = work();
  await handle.result();
  const names = ({ headers }) => headers['x-laneway-job-names'];
  assert.deepEqual([sent('receive')[0], sent('visibility')[0]].map(names), Array(2).fill('a&b+%C3%A9%26'));
  const late = range(100).map((n) => queue.job(`late${n}`.padEnd(60, '-'), () => {}));
  await (await late[0].send()).result();
  await until(() => names(sent('receive').at(-1)).includes('late'));
  await stop();
  assert.equal(names(sent('receive').at(-1)).length, 13 + 66 * 61);
});

function reportBadly(_, job) {
  job.progress('kept');
  for (const value of ['x'.repeat(4_096), new Map(), NaN]) job.progress(value);
  return job.lastProgress;
}

test('progress that the broker cannot take is dropped with one warning', async (t) => {
  const { queue, work, warned } = await setUp(t);
  const handle = await queue.job('report', reportBadly).send();
  const stop = work();
  assert.equal(await handle.result(), 'kept');
  await stop();
  assert.equal((await handle.status()).progress, 'kept');
  assert.match(warned('progress').join('\n'), /^[^\n]*4098 bytes, and the limit is 4096$/);
});

test('the test modes drop such progress too', async (t) => {
  const mode = inline();
  t.after(() => mode.stop());
  const warn = t.mock.method(console, 'warn', () => {});
  const job = connect(t, { logger: console }).messageQueue('inline').job('report', reportBadly);
  assert.equal(await (await job.send()).result(), 'kept');
  assert.equal(await job.run({}, testJob()), 'kept');
  assert.equal(warn.mock.callCount(), 2);
});

test('a cancel reaches one of 101 running jobs through a watch, and leaves the others alone', async (t) => {
  const { queue, work, sent, warned } = await setUp(t);
  const signals = new Map();
  const long = queue.job('long', (_, { id, signal }) => (signals.set(id, signal), once(signal, 'abort')));
  const handles = await Promise.all(range(101).map(() => long.send()));
  const stop = work({ concurrency: 101, leaseSeconds: 3_600, shutdownTimeoutMs: 0 });
  const watched = () => sent('watch').map(({ body }) => JSON.parse(body).receipts.length);
  await until(() => watched().includes(100) && signals.size === 101);
  await handles[0].cancel();
  await until(() => signals.get(handles[0].id).aborted);
  // A regular renewal would have come for all jobs of a receive.
  assert.equal(JSON.parse(sent('visibility')[0].body).receipts.length, 1);
  assert.equal([...signals.values()].filter(({ aborted }) => aborted).length, 1);
  assert.equal(Math.max(...watched()), 100);
  await stop();
  assert.deepEqual(warned('request failed'), []);
});

for (const [what, action] of [
  ['is refused', FORBIDDEN],
  ['hangs', 'hang'],
]) {
  test(`a watch that ${what} harms neither the job nor the stop`, async (t) => {
    const { queue, work, sent, warned } = await setUp(t, { fault: ({ path }) => path.endsWith('/watch') && action });
    const handle = await queue.job('long', () => until(() => sent('watch').length > 0).then(() => 'done')).send();
    const stop = work();
    assert.equal(await handle.result(), 'done');
    await stop();
    assert.deepEqual(warned(''), []);
  });
}

test('the timeline shows a run that a stop has interrupted, and no other release', async (t) => {
  const { queue, work, items } = await setUp(t);
  let runs = 0;
  const job = queue.job('long', (_, { signal }) => {
    if (++runs === 1) throw new Postpone(0);
    return runs === 2 ? once(signal, 'abort') : undefined;
  });
  const handle = await job.send();
  const stop = work({ shutdownTimeoutMs: 0 });
  await until(() => runs === 2);
  await stop();
  const stopNext = work();
  await handle.result();
  await stopNext();
  assert.equal(items('release').filter(({ interrupted }) => interrupted).length, 1);
  assert.deepEqual(await timelineOf(handle), ['interrupted', 'succeeded']);
});

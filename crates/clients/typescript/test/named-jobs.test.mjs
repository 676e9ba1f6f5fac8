// A job's id, record and retries.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { test } from 'node:test';

import { InvalidRequestError, RetryAfter } from 'laneway';

import { connect, range, startProxy, until } from './support.mjs';

let queues = 0;
const newQueue = (client) => client.messageQueue(`named${queues++}`);
const work = (queue, options) => void queue.jobWorker(options).run();
const fail = () => Promise.reject(new Error('broken'));
const AT_ONCE = { delayMs: 0 };

async function attemptsOf(handle) {
  await assert.rejects(handle.result(), { state: 'failed' });
  return (await handle.status()).attempts;
}

test("a job's attempts and backoff replace the queue's, and a send's replace both", async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  const job = queue.job('job', fail, { maxAttempts: 12, backoff: AT_ONCE });
  const flow = client.workflow();
  flow.step('only', [job.call()]);
  const { value: step } = await (await flow.start()).jobs('only').next();
  const handles = [await job.send(), await job.send({}, { maxAttempts: 2 }), await job.send({}, { maxAttempts: 13 })];
  const slow = await job.send({}, { backoff: { delayMs: 3_600_000 } });
  work(queue, { concurrency: 5 });
  assert.deepEqual(await Promise.all([...handles, client.job(step.id)].map(attemptsOf)), [12, 2, 13, 12]);
  const { attempts, waitingFor, dueAt } = await slow.status();
  assert.deepEqual([attempts, waitingFor], [1, 'retry']);
  assert(Date.parse(dueAt) > Date.now() + 3_000_000);
});

test('jobs with a limit of their own are not prefetched', async (t) => {
  const proxy = await startProxy(t);
  const client = connect(t, { urls: proxy.url });
  const queue = newQueue(client);
  await queue.create();
  const job = queue.job('job', () => {});
  const handles = await Promise.all(range(10).map((n) => job.send(n, { maxAttempts: 1 })));
  work(queue);
  for (const handle of handles) await handle.result();
  // Otherwise the proxy closes first, and the worker retries its last ack for ten seconds.
  await client.close();
  const receives = proxy.requests.filter(({ path }) => path.endsWith('/receive'));
  assert.deepEqual(new Set(receives.map(({ body }) => JSON.parse(body).maxMessages)), new Set([1]));
});

test('retryOn and giveUpOn choose the errors that are retried', async (t) => {
  class Declined extends RangeError {}
  const errors = { range: new RangeError(), declined: new Declined(), other: new Error(), later: new RetryAfter(0) };
  const queue = newQueue(connect(t));
  const options = { maxAttempts: 2, backoff: AT_ONCE, retryOn: [RangeError], giveUpOn: [Declined] };
  const job = queue.job('job', (name) => Promise.reject(errors[name]), options);
  const handles = await Promise.all(Object.keys(errors).map((name) => job.send(name)));
  work(queue);
  assert.deepEqual(await Promise.all(handles.map(attemptsOf)), [2, 1, 1, 2]);
  assert.equal((await queue.findMessage(handles[1].id)).progress[0].failures[0].errorClass, 'Declined');
  for (const bad of [{ retryOn: Error }, { giveUpOn: [() => {}] }, { backoff: 5 }, { backoff: { delayMs: NaN } }])
    assert.throws(() => queue.job('bad', fail, bad), InvalidRequestError);
});

test('a chosen id is stored once, and finds, moves, replays and cancels its job', async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  let isBroken = true;
  const job = queue.job('pay', (_, { id }) => (isBroken ? fail() : id), { maxAttempts: 1 });
  const jobId = randomUUID();
  const handle = await job.send({ order: 7 }, { jobId: jobId.toUpperCase(), delayMs: 3_600_000 });
  assert.deepEqual([handle.id, (await job.send({}, { jobId })).duplicate], [jobId, true]);
  assert.equal((await client.findMessage(jobId)).jobName, 'pay');
  await queue.reschedule(jobId, { delayMs: 0 });
  work(queue);
  await attemptsOf(handle);
  const [letter] = await queue.deadLetters();
  assert.deepEqual([letter.jobName, letter.jobId], ['pay', jobId]);
  isBroken = false;
  await queue.replay(jobId);
  await until(async () => (await handle.status()).state === 'succeeded');
  const { name, arguments: args, result, error, lastError, worker } = await handle.status();
  assert.deepEqual([name, args, result, error, lastError], ['pay', '{"order":7}', jobId, null, 'broken']);
  assert(worker.endsWith(`:${process.pid}`));

  assert.equal(await queue.cancel((await job.send({}, { delayMs: 3_600_000 })).id), true);
  await assert.rejects(job.send({}, { jobId: 'order-7' }), /jobId must be a UUID/);
  await assert.rejects(job.send({}, { jobId: '0'.repeat(32), uniqueKey: 'k' }), /cannot be combined/);
});

test('the jobs of a transaction and of a schedule have records', async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  const job = queue.job('job', (_, { id, maxAttempts }) => [id, maxAttempts], { cron: '@yearly', maxAttempts: 25 });
  const transaction = client.transaction().kvIncr(queue.name, 'n', 1, { forever: true });
  const handle = transaction.send(job.call());
  await assert.rejects(handle.result({ timeoutMs: 0 }), { code: 'wait_timeout', message: /has not arrived/ });
  const result = handle.result();
  await transaction.commit();
  work(queue);
  assert.deepEqual(await result, [handle.id, 25]);
  assert.equal((await client.kv(queue.name).get('n')).value, 1);
  const { jobId } = await client.schedule(`${queue.name}.job`).run();
  assert.deepEqual(await client.job(jobId).result(), [jobId, 25]);
});

test('jobs are listed by queue, name, state and time', async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  const [many, pay] = [queue.declare('many'), queue.declare('pay')];
  await Promise.all(range(101).map((n) => many.send(n)));
  const [cancelled, ready] = [await pay.send(), await pay.send()];
  await cancelled.cancel();
  const ids = async (filter) => {
    const found = [];
    for await (const { id } of client.jobs({ queue: queue.name, ...filter })) found.push(id);
    return found;
  };
  assert.equal(new Set(await ids({ since: new Date(Date.now() - 3_600_000) })).size, 103);
  assert.deepEqual(await ids({ name: 'pay', state: 'ready' }), [ready.id]);
  assert.deepEqual(await ids({ state: 'cancelled' }), [cancelled.id]);
  assert.deepEqual(await ids({ since: new Date(Date.now() + 3_600_000) }), []);
  await assert.rejects(ids({ since: 'today' }), InvalidRequestError);
});

test("another service's job is sent with its checks, and is never served", async (t) => {
  const queue = newQueue(connect(t));
  const schema = {
    '~standard': { validate: (value) => (value.url ? { value } : { issues: [{ message: 'no url' }] }) },
  };
  const resize = queue.declare('resize', { schema, backoff: AT_ONCE, maxAttempts: 1_000 });
  await assert.rejects(resize.send({}), { cause: [{ message: 'no url' }] });
  assert.throws(() => queue.jobWorker(), /has no jobs/);
  assert.throws(() => queue.declare('tick', { cron: '@daily' }), /no option 'cron'/);
  queue.job('own', () => {});
  const handle = await resize.send({ url: 'a.png' });
  const worker = queue.jobWorker();
  await Promise.all([worker.run(), until(async () => (await handle.status()).error).then(worker.stop)]);
  const other = connect(t).messageQueue(queue.name);
  other.job('resize', ({ url }) => `small-${url}`);
  work(other);
  assert.equal(await handle.result(), 'small-a.png');
});

test('the list takes a name of any length', async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  const job = queue.job(`${'é'.repeat(63)}a€ and more`, fail);
  const { id } = await job.send();
  assert.equal((await client.jobs({ queue: queue.name, name: job.name }).next()).value?.id, id);
  await assert.rejects(client.jobs({ since: 3600 }).next(), /since must be a valid Date, such as/);
});

test('scheduled runs overlap without a unique key', async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  let running = 0;
  queue.job('tick', (_, { signal }) => (running++, once(signal, 'abort')), { everyMs: 1_000 });
  work(queue, { concurrency: 2, shutdownTimeoutMs: 0 });
  await until(() => running === 2);
});

test("a declaration sets its schedule's unique key, and a start without one keeps it", async (t) => {
  for (const [uniqueKey, stored] of [
    ['a', 'a'],
    [undefined, 'a'],
    ['b', 'b'],
  ]) {
    const client = connect(t);
    const queue = client.messageQueue('unique-schedule');
    const job = queue.job('tick', () => {}, { cron: '@yearly', uniqueKey });
    work(queue);
    await (await job.send()).result();
    assert.equal((await client.schedule('unique-schedule.tick').info()).message.uniqueKey, stored);
    assert.throws(() => queue.job('plain', fail, { uniqueKey: 'a' }), /needs cron or everyMs/);
    await client.close();
  }
});

test("a worker's retry delay replaces only the default policy for jobs", async (t) => {
  for (const [retryDelayMs, retry, backoff, delay] of [
    [0, undefined, undefined, 0],
    [1_000, undefined, undefined, 1],
    [undefined, undefined, undefined, undefined],
    [0, { delay: 7 }, undefined, undefined],
    [0, undefined, { delayMs: 7_000 }, undefined],
  ]) {
    const proxy = await startProxy(t);
    const client = connect(t, { urls: proxy.url });
    const queue = newQueue(client);
    const job = queue.job('job', fail, { backoff });
    await queue.create();
    if (retry) await client.call('PATCH /v1/queues/{id}', { path: { id: queue.name }, body: { retry } });
    await job.send();
    work(queue, { retryDelayMs });
    const nack = () => proxy.requests.find(({ path }) => path.endsWith('/nack'));
    await until(nack);
    assert.equal(JSON.parse(nack().body).receipts[0].delay, delay);
    await client.close();
  }
});

test('an only attempt waits for a worker that knows the job, and a name that nobody knows is reported', async (t) => {
  const errors = [];
  const client = connect(t, { logger: { warn() {}, error: (text) => errors.push(text) } });
  const queue = newQueue(client);
  queue.job('other', fail);
  const newer = await queue.declare('new', { maxAttempts: 1 }).send();
  work(queue);
  await until(async () => (await newer.status()).error);
  queue.job('new', () => 'done');
  assert.equal(await newer.result(), 'done');
  const typo = await queue.declare('typo', { maxAttempts: 1, backoff: AT_ONCE }).send();
  await assert.rejects(typo.result(), { error: 'unknown job "typo"' });
  await client.close();
  assert.deepEqual(new Set(errors.map((text) => /\(id (\S+),/.exec(text)[1])), new Set([typo.id]));
});

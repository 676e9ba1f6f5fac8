// Named jobs with results, and workflows.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { Client, DeadLetter, InvalidRequestError, JobError, NotFoundError, RetryAfter } from 'laneway';
import { testJob } from 'laneway/testing';

import { connect, range, startProxy, until } from './support.mjs';

let queues = 0;
const newQueue = (client) => client.messageQueue(`jobs${queues++}`);

/** It ends when the client closes. */
function work(queue, options) {
  const worker = queue.jobWorker(options);
  return { stop: worker.stop, ended: worker.run() };
}

const schemaOf = (validate) => ({ '~standard': { version: 1, vendor: 'test', validate } });
const doubled = ({ n }) =>
  typeof n === 'number' ? { value: { n: n * 2 } } : { issues: [{ message: 'not a number', path: [{ key: 'n' }] }] };

test('the first send creates a safe queue, and jobs return their results in shared requests', async (t) => {
  const proxy = await startProxy(t);
  const client = connect(t, { urls: proxy.url });
  const queue = newQueue(client);
  const square = queue.job('square', ({ n }, job) => ({ square: n * n, id: job.id }));
  const nothing = queue.job('nothing', () => {});
  await sleep(20);
  assert.equal(proxy.requests.length, 0);

  const handles = await Promise.all(range(100).map((n) => square.send({ n })));
  const { redrive, retry } = await queue.info();
  assert.deepEqual(retry, { delay: 1, backoff: 'exponential', maxDelay: 3600 });
  assert.equal(redrive.maxReceiveCount, 10);
  assert.equal(redrive.deadLetterQueue, (await client.messageQueue(`${queue.name}-dead`).info()).id);
  assert.equal((await handles[0].status()).state, 'ready');

  work(queue, { concurrency: 100 });
  for (const [n, { id }] of handles.entries()) assert.deepEqual(await client.job(id).result(), { square: n * n, id });
  for (const route of ['/messages', '/ack'])
    assert(proxy.requests.filter(({ path }) => path.endsWith(route)).length < 20, route);
  assert.equal(await (await nothing.send()).result(), null);
  assert.equal(await handles[0].cancel(), false);
  await assert.rejects(client.job('0'.repeat(32)).result(), NotFoundError);
});

test('an existing queue keeps its settings', async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  await queue.create({ fifo: true });
  const order = [];
  const note = queue.job('note', ({ n }) => order.push(n), { schema: schemaOf(doubled) });
  const handles = await Promise.all(range(20).map((n) => note.send({ n }, { group: 'g', dedupId: `${n}` })));
  work(queue, { concurrency: 4, prefetch: 10 });
  for (const [n, handle] of handles.entries()) assert.equal(await handle.result(), n + 1);
  assert.deepEqual(
    order,
    range(20).map((n) => n * 2),
  );
  assert.equal((await queue.info()).redrive, null);
  await assert.rejects(client.messageQueue(`${queue.name}-dead`).info(), NotFoundError);
});

test('a duplicate returns the first job, unless the first message is no job', async (t) => {
  const queue = newQueue(connect(t));
  const job = queue.job('job', () => {});
  const first = await job.send({}, { uniqueKey: 'a' });
  const second = await job.send({}, { uniqueKey: 'a' });
  assert.deepEqual([first.duplicate, second.duplicate, second.id], [false, true, first.id]);
  await queue.send({}, { uniqueKey: 'b' });
  await assert.rejects(job.send({}, { uniqueKey: 'b' }), { code: 'not_a_job' });
  assert.match((await queue.send({}, { keepMs: 60_000 })).jobId, /^[\da-f]{32}$/);
});

test('a schema checks the arguments at the sender and at the worker', async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  for (const [name, validate] of [
    ['sync', doubled],
    ['async', async (value) => doubled(value)],
  ]) {
    const job = queue.job(name, ({ n }) => n, { schema: schemaOf(validate) });
    const worker = work(queue);
    const invalid = { name: 'InvalidRequestError', message: /invalid arguments: the schema rejects n \(string\)/ };
    await assert.rejects(job.send({ n: 'x' }), invalid);
    const flow = client.workflow();
    flow.step('only', [job.call({ n: 'x' })]);
    await assert.rejects(flow.start(), invalid);
    assert.equal(await (await job.send({ n: 2 })).result(), 4);

    const { jobId } = await queue.send({ n: 'x' }, { keepMs: 60_000, attributes: { job: name } });
    await assert.rejects(client.job(jobId).result(), { error: 'invalid arguments: the schema rejects n (string)' });
    assert.equal((await client.job(jobId).status()).attempts, 1);
    worker.stop();
    await worker.ended;
  }
});

test('a failed job throws JobError, and a replay makes it the same job again', async (t) => {
  const queue = newQueue(connect(t));
  let isBroken = true;
  const job = queue.job('job', () => (isBroken ? Promise.reject(new RangeError('broken')) : 'mended'), {
    maxAttempts: 2,
  });
  const handle = await job.send();
  work(queue);
  await assert.rejects(handle.result(), JobError);
  await assert.rejects(handle.result(), { jobId: handle.id, state: 'failed', reason: 'deadLettered', error: 'broken' });
  const [letter] = await queue.deadLetters();
  assert.deepEqual([letter.attempts, letter.failures.at(-1).errorClass], [2, 'RangeError']);
  isBroken = false;
  await queue.replay();
  assert.equal(await handle.result(), 'mended');
});

test('a job backs off if its queue has no dead-letter queue', async (t) => {
  const queue = newQueue(connect(t));
  await queue.create();
  const handles = [
    await queue.job('failing', () => Promise.reject(new Error('broken'))).send(),
    await queue.job('hopeless', () => Promise.reject(new DeadLetter('broken'))).send(),
  ];
  work(queue, { retryDelayMs: 60_000 });
  for (const handle of handles) {
    await until(async () => (await handle.status()).state === 'waiting');
    assert.equal((await handle.status()).attempts, 1);
  }
});

test('a value that the broker cannot take dead-letters only its own job', async (t) => {
  const queue = newQueue(connect(t));
  const deep = range(200).reduce((inner) => [inner], 0);
  const values = {
    large: 'é'.repeat(524_288),
    nan: NaN,
    map: new Map([[1, 2]]),
    largest: 'x'.repeat(65_534),
    odd: ['\ud800', deep],
  };
  const give = queue.job('give', ({ name }) => values[name]);
  const [large, nan, map, , odd] = await Promise.all(Object.keys(values).map((name) => give.send({ name })));
  const largest = await Promise.all(range(100).map(() => give.send({ name: 'largest' })));
  work(queue, { concurrency: 200 });
  await assert.rejects(large.result(), { error: /^payload_too_large: the result has 1048578 bytes/ });
  for (const handle of [nan, map]) await assert.rejects(handle.result(), { error: /^the result is not JSON/ });
  assert.deepEqual(await odd.result(), values.odd);
  for (const handle of largest) assert.equal(await handle.result(), values.largest);
  for (const handle of [large, odd, ...largest]) assert.equal((await handle.status()).attempts, 1);
});

test('a worker that lacks the name fails the attempt, and a newer one takes the job', async (t) => {
  const old = newQueue(connect(t));
  old.job('other', () => {});
  const newer = connect(t).messageQueue(old.name);
  const handle = await newer.job('new', () => 'done').send();
  const worker = work(old);
  await until(async () => (await handle.status()).error === 'unknown job "new"');
  worker.stop();
  await worker.ended;
  work(newer);
  assert.equal(await handle.result(), 'done');
});

test('progress is coalesced, visible while the job runs, and read by the next attempt', async (t) => {
  const proxy = await startProxy(t);
  const queue = newQueue(connect(t, { urls: proxy.url }));
  let isSeen = false;
  const count = queue.job('count', async (_, job) => {
    if (job.attempt > 1) {
      const resumed = job.lastProgress;
      job.progress('end');
      return resumed;
    }
    for (const n of range(1_000)) job.progress({ n });
    await until(() => isSeen);
    job.progress({ n: 'last' });
    throw new RetryAfter(0);
  });
  const handle = await count.send();
  work(queue);
  await until(async () => (await handle.status()).progress?.n === 999);
  isSeen = true;
  assert.deepEqual(await handle.result(), { n: 'last' });
  assert.equal((await handle.status()).progress, 'end');
  assert(proxy.requests.filter(({ body }) => body.includes('"progress"')).length < 10);
});

for (const [moment, leaseSeconds] of [
  ['renewal', 3],
  ['progress', 3_600],
]) {
  test(`a cancel aborts the handler at its next ${moment}`, async (t) => {
    const queue = newQueue(connect(t));
    let signal;
    const long = queue.job('long', async (_, job) => {
      signal = job.signal;
      for (let n = 0; !signal.aborted; await sleep(10)) if (moment === 'progress') job.progress(n++);
      return 'too late';
    });
    const handle = await long.send();
    work(queue, { leaseSeconds });
    await until(() => signal);
    await assert.rejects(handle.result({ timeoutMs: 100 }), { code: 'wait_timeout' });
    assert.equal((await handle.status()).state, 'running');
    assert.equal(await connect(t).job(handle.id).cancel(), true);
    await until(() => signal.aborted);
    await assert.rejects(handle.result(), { name: 'JobError', state: 'cancelled' });
  });
}

test('a handler that returns because of a timeout or a stop has not succeeded', async (t) => {
  const queue = newQueue(connect(t));
  const untilAborted = async (_, job) => void (await once(job.signal, 'abort'));
  const timed = await queue.job('timed', untilAborted, { timeoutMs: 50, maxAttempts: 1 }).send();
  let isRunning = false;
  const stopped = await queue.job('stopped', (_, job) => ((isRunning = true), untilAborted(_, job))).send();
  const worker = work(queue, { concurrency: 2, shutdownTimeoutMs: 0 });
  await assert.rejects(timed.result(), { error: 'the handler timed out after 50 ms' });
  await until(() => isRunning);
  worker.stop();
  await worker.ended;
  assert.equal((await stopped.status()).state, 'ready');
});

test('a worker creates the queue and the schedule of a job, and leaves a paused one paused', async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  const runs = [];
  queue.job('tick', (args, job) => (job.progress(1), runs.push([args, typeof job.id])), { everyMs: 1_000 });
  const first = work(queue);
  await until(() => runs.length > 0);
  assert.deepEqual(runs[0], [{}, 'string']);
  first.stop();
  await first.ended;

  const schedule = client.schedule(`${queue.name}.tick`);
  await schedule.put({}, { queue: queue.name, everyMs: 5_000, paused: true });
  work(queue);
  await until(async () => (await schedule.info()).every === 1);
  assert.equal((await schedule.info()).paused, true);

  const bad = newQueue(client);
  bad.job('bad', () => {}, { cron: 'often' });
  await assert.rejects(work(bad).ended, { message: /cannot put the schedule of job "bad"/ });
});

test('a job adds pages of jobs, also on a retry, and a join reads their results in order', async (t) => {
  const client = connect(t);
  const [queue, other] = [newQueue(client), newQueue(client)];
  const square = other.job('square', ({ n }) => n * n);
  const split = queue.job('split', async (_, job) => {
    const calls = range(job.attempt === 1 ? 1_050 : 1_100).map((n) => [`n${n}`, square.call({ n })]);
    const added = await job.add('squares', calls);
    if (job.attempt === 1) throw new RetryAfter(0);
    return added;
  });
  const join = queue.job('join', (_, job) => job.results('squares'));
  const start = () => {
    const flow = client.workflow({ key: queue.name });
    const squares = flow.step('squares', [], { after: [flow.step('split', [split.call()])] });
    flow.step('join', [join.call()], { after: [squares] });
    return flow.start();
  };
  const [flow, again] = [await start(), await start()];
  assert.deepEqual([flow.duplicate, again.duplicate, again.id], [false, true, flow.id]);
  work(queue);
  await until(async () => (await flow.status()).steps[0].state === 'succeeded');
  work(other, { concurrency: 50 });
  assert.equal((await client.workflowHandle(flow.id).wait()).state, 'succeeded');
  assert.deepEqual(await flow.results('split'), [50]);
  assert.deepEqual(await flow.results('join'), [range(1_100).map((n) => n * n)]);
  assert.equal(await flow.cancel(), false);
});

test('each tenant has its own keys of workflows', async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  const job = queue.job('nothing', () => null);
  await queue.create({ fairGroups: true });
  for (const group of ['a', 'b']) {
    const flow = client.workflow({ key: queue.name, group });
    flow.step('only', [job.call()]);
    const handle = await flow.start();
    assert.deepEqual([handle.duplicate, (await handle.status()).groupId], [false, group]);
  }
});

test('after a failure, `when` picks the steps, and a parked workflow continues after a replay', async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  let isBroken = true;
  const fine = queue.job('fine', (_, job) => job.step);
  const risky = queue.job('risky', () => (isBroken ? Promise.reject(new DeadLetter('no')) : 'yes'));
  const start = (onFailure) => {
    const flow = client.workflow({ onFailure });
    const after = [flow.step('first', [risky.call(), fine.call()])];
    for (const when of ['succeeded', 'failed', 'ended']) flow.step(when, [fine.call()], { after, when });
    return flow.start();
  };
  const states = ({ state, steps }) => [state, ...steps.map((step) => step.state)];
  work(queue);
  const failed = await start('continue');
  assert.deepEqual(states(await failed.wait()), ['failed', 'failed', 'skipped', 'succeeded', 'succeeded']);
  assert.deepEqual(await failed.results('first'), ['first']);
  const { value: skipped } = await failed.jobs('succeeded').next();
  await assert.rejects(client.job(skipped.id).result(), { code: 'job_skipped' });

  const parked = await start('park');
  assert.equal((await parked.wait()).state, 'parked');
  isBroken = false;
  await queue.replay();
  assert.deepEqual(states(await parked.wait()), ['succeeded', 'succeeded', 'succeeded', 'skipped', 'succeeded']);
});

test('a start whose response is lost creates one workflow, which can be cancelled', async (t) => {
  let isLost = false;
  const proxy = await startProxy(t, ({ path }) =>
    path === '/v1/workflows' && !isLost && (isLost = true) ? 'lose' : undefined,
  );
  const client = connect(t, { urls: proxy.url });
  const queue = newQueue(client);
  await queue.create();
  const plan = client.workflow();
  plan.step('only', [queue.job('job', () => {}).call()]);
  const flow = await plan.start();
  assert.equal((await queue.info()).approximate.visible, 1);
  await assert.rejects(flow.wait({ timeoutMs: 0 }), { code: 'wait_timeout' });
  assert.equal(await flow.cancel(), true);
  assert.equal((await flow.wait()).state, 'cancelled');
});

test('a job runs without a broker', async (t) => {
  const client = new Client({ urls: '127.0.0.1:1' });
  t.after(() => client.close());
  const queue = client.messageQueue('offline');
  const child = queue.job('child', ({ n }) => n, { schema: schemaOf(doubled) });
  const parent = queue.job('parent', async (_, job) => {
    job.progress(job.lastProgress + job.attempt);
    return [await job.results('before'), await job.add('next', { a: child.call({ n: 1 }) })];
  });
  assert.equal(await child.run({ n: 2 }), 4);
  await assert.rejects(child.run({}), DeadLetter);
  const job = testJob({ attempt: 2, lastProgress: 5, results: { before: ['x'] } });
  assert.deepEqual(await parent.run({}, job), [['x'], 1]);
  assert.deepEqual([job.lastProgress, job.added.next.a.name, job.added.next.a.args], [7, 'child', { n: 1 }]);

  for (const mistake of [
    () => queue.job('child', () => {}),
    () => queue.job('a', 'no function'),
    () => queue.job('b', () => {}, { schema: {} }),
    () => queue.job('c', () => {}, { cron: '@daily', everyMs: 1 }),
    () => child.call({}, { uniqueKey: 'k' }),
    () => child.call({}, { attributes: { job: 'other' } }),
    () => client.workflow().step('s', [child]),
    () => client.workflow().step('s', [], { after: 'first' }),
    () => client.messageQueue('empty').jobWorker(),
  ])
    assert.throws(mistake, InvalidRequestError);
});

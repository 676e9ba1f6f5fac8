// A job's send that also waits for its result.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';

import { DeadLetter, InvalidRequestError, JobError, OutcomeUnknownError, RawJson, UnavailableError } from 'laneway';
import { inline, record } from 'laneway/testing';

import { NO_LEADER, connect, freePort, range, startProxy, until } from './support.mjs';

let queues = 0;
const isWaitingSend = ({ path }) => path.endsWith('/jobs');
const isPoll = ({ path }) => path.startsWith('/v1/jobs/');

/** The worker does not go through the proxy. A job with a negative number runs until `open` is called. */
async function start(t, fault, options = {}) {
  let open;
  const gate = new Promise((resolve) => (open = resolve));
  t.after(() => open());
  const [direct, ids] = [connect(t), []];
  const queue = direct.messageQueue(`awaited${queues++}`);
  queue.job('double', async (args, job) => {
    ids.push(job.id);
    if (args?.n === 0) throw new DeadLetter('zero');
    if (args?.n < 0) await gate;
    return args && 2 * args.n;
  });
  await queue.create({ fairGroups: true });
  void queue.jobWorker({ concurrency: 32 }).run();
  const proxy = await startProxy(t, fault);
  const client = connect(t, { urls: proxy.url, ...options });
  const routes = () =>
    proxy.requests.flatMap((request) =>
      isPoll(request) ? 'poll' : (/\/(jobs|messages)$/.exec(request.path)?.[1] ?? []),
    );
  const double = client.messageQueue(queue.name).declare('double', { maxAttempts: 4 });
  return { double, client, direct, queue, proxy, routes, ids, open };
}

test('a quick job takes one request', async (t) => {
  const { double, direct, routes, ids } = await start(t);
  const jobId = randomUUID();
  assert.equal(await double.sendAndWait({ n: 2 }, { jobId, priority: 3, timeoutMs: 60_000 }), 4);
  assert.deepEqual(routes(), ['jobs']);
  assert.equal((await direct.job(jobId).status()).maxAttempts, 4);
  assert.equal(await double.sendAndWait({ n: 2 }, { jobId }), 4);
  assert.deepEqual(ids, [jobId]);
});

const CONTROLS = { attributes: { z: '1', a: '2' }, ttlMs: 60_000, keepMs: 90_000, priority: 2 };
for (const [what, args, options, result, first] of [
  ['a job', { n: 2, text: 'é " \\ \n \ud83d', big: 2n ** 70n }, {}, 4, 'jobs'],
  ['a job with options', { n: 2 }, CONTROLS, 4, 'jobs'],
  ['JSON with spaces', new RawJson('{ "n": 2 }'), {}, 4, 'messages'],
  ['null', null, {}, null, 'messages'],
  ['a job with a group', { n: 2 }, { group: 'a' }, 4, 'messages'],
  ['a job with a unique key', { n: 2 }, { uniqueKey: 'a' }, 4, 'messages'],
]) {
  test(`a lost response does not store ${what} twice`, async (t) => {
    const faults = ['lose'];
    const { double, direct, queue, routes } = await start(t, ({ body }) => (body ? faults.pop() : undefined));
    assert.equal(await double.sendAndWait(args, options), result);
    assert.deepEqual(routes(), [first, 'messages', 'poll']);
    const jobs = [];
    for await (const job of direct.jobs({ queue: queue.name })) jobs.push(job);
    assert.equal(jobs.length, 1);
  });
}

test('it leaves a node that is down, or that withholds its response', async (t) => {
  const { queue, proxy, ids } = await start(t);
  const silent = await startProxy(t, () => 'withhold');
  const urls = [silent.url, `http://127.0.0.1:${await freePort()}`, proxy.url];
  let calls = 0;
  await until(async () => {
    const double = connect(t, { urls }).messageQueue(queue.name).declare('double');
    assert.equal(await double.sendAndWait({ n: ++calls }), 2 * calls);
    return silent.requests.some(isWaitingSend);
  });
  assert.equal(ids.length, calls);
});

test('a longer wait goes on with polls', async (t) => {
  const { double, routes, open } = await start(t);
  const result = double.sendAndWait({ n: -3 });
  await until(() => routes().includes('poll'));
  open();
  assert.equal(await result, -6);
  assert.deepEqual(routes(), ['jobs', 'poll']);
});

test('a response without the record, or a proxy that refuses the route, costs only requests', async (t) => {
  const faults = [{ status: 403, body: 'forbidden' }, { revive: (key, value) => (key === 'job' ? undefined : value) }];
  const { double, routes } = await start(t, (request) => (isWaitingSend(request) ? faults.pop() : undefined));
  for (const n of [1, 2]) assert.equal(await double.sendAndWait({ n }), 2 * n);
  assert.deepEqual(routes(), ['jobs', 'poll', 'jobs', 'messages', 'poll']);
});

for (const timeoutMs of [0, 1_200]) {
  test(`a timeout of ${timeoutMs} ms names the job, and leaves it running`, async (t) => {
    const { double, direct, open } = await start(t);
    const startedAt = performance.now();
    const error = await double.sendAndWait({ n: -4 }, { timeoutMs }).catch((thrown) => thrown);
    const lateMs = performance.now() - startedAt - timeoutMs;
    assert(lateMs >= 0 && lateMs < 900, `${lateMs} ms late`);
    assert.deepEqual([error.code, error.retryable], ['wait_timeout', false]);
    open();
    assert.equal(await direct.job(error.jobId).result(), -8);
  });
}

test('an outage says whether the job is stored', async (t) => {
  let fault = () => NO_LEADER;
  const { double, ids } = await start(t, (request) => fault(request), { deliveryTimeoutMs: 500 });
  const failure = () => double.sendAndWait({ n: -1 }, { timeoutMs: 2_000 }).catch((thrown) => thrown);
  const before = await failure();
  assert.deepEqual([before.constructor, before.retryable, before.jobId], [UnavailableError, true, undefined]);
  fault = (request) => (isPoll(request) ? NO_LEADER : undefined);
  const after = await failure();
  assert.deepEqual([after.constructor, after.retryable, [after.jobId]], [UnavailableError, false, ids]);
  fault = () => 'lose';
  assert((await failure()) instanceof OutcomeUnknownError);
});

test('the errors are those of send and result', async (t) => {
  const { double, queue } = await start(t);
  await queue.send(1, { dedupId: 'plain', delayMs: 600_000 });
  for (const [n, options] of [
    [0, { dedupId: 'dead' }],
    [1, { keepMs: 1 }],
    [1, { dedupId: 'plain' }],
    [1, { unknown: 1 }],
    [1, 'text'],
  ]) {
    const sent = double.send({ n }, options);
    const apart = await sent.then((handle) => handle.result()).catch((thrown) => thrown);
    assert(apart instanceof Error);
    assert.deepEqual(await double.sendAndWait({ n }, options).catch((thrown) => thrown), apart);
  }
  await assert.rejects(double.sendAndWait({ n: 1 }, { timeoutMs: -1 }), InvalidRequestError);
});

test('further calls share a request, and do not wait for the first ones', async (t) => {
  const { double, routes, ids, open } = await start(t, async (request) => {
    if (isWaitingSend(request)) await until(() => ids.length >= 12);
  });
  const results = Promise.all(range(20).map((n) => double.sendAndWait({ n: -1 - n })));
  await until(() => ids.length === 20);
  open();
  assert.deepEqual(
    await results,
    range(20).map((n) => -2 - 2 * n),
  );
  const count = (name) => routes().filter((route) => route === name).length;
  assert.deepEqual([count('jobs'), count('messages')], [8, 1]);
});

test('close stores the job, and ends the wait', async (t) => {
  const { double, client, ids } = await start(t);
  const failure = double.sendAndWait({ n: -1 }).catch((thrown) => thrown);
  await client.close();
  await until(() => ids.length > 0);
  const { code, jobId } = await failure;
  assert.deepEqual([code, [jobId]], ['closed', ids]);
});

test('middleware wraps the send', async (t) => {
  const { double, client, proxy } = await start(t);
  client.use(({ attributes }, next) => ((attributes.tenant = 'acme'), next()));
  assert.equal(await double.sendAndWait({ n: 1 }), 2);
  assert.deepEqual(JSON.parse(proxy.requests.find(isWaitingSend).body).attributes, { tenant: 'acme' });
});

test('the test modes take it', async (t) => {
  const proxy = await startProxy(t);
  const queue = connect(t, { urls: proxy.url }).messageQueue('modes');
  const sum = queue.job('sum', async ({ n }) => n && n + (await sum.sendAndWait({ n: n - 1 })));
  const fail = queue.job('fail', () => Promise.reject(new RangeError()), { maxAttempts: 1 });
  const within = async (mode, run) => run().finally(() => mode.stop());
  assert.equal(await within(inline(), () => sum.sendAndWait({ n: 3 })), 6);
  await assert.rejects(
    within(inline(), () => fail.sendAndWait()),
    RangeError,
  );
  await assert.rejects(
    within(inline({ throwErrors: false }), () => fail.sendAndWait()),
    JobError,
  );
  await assert.rejects(
    within(record(), () => fail.sendAndWait()),
    { code: 'test_mode' },
  );
  assert.deepEqual(proxy.requests, []);
});

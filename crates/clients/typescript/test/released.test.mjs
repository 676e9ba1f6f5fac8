// Programs for earlier releases keep their behaviour, and this release works with later brokers.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { DeadLetter } from 'laneway';

import { connect, createQueue, drain, range, startProxy, until } from './support.mjs';

const receiveSizes = (proxy) =>
  proxy.requests.filter(({ path }) => path.endsWith('/receive')).map(({ body }) => JSON.parse(body).maxMessages);

for (const [retryDelayMs, workerOptions, backsOff] of [
  [0, {}, false],
  [undefined, {}, true],
  [0, { retryDelayMs: 1_000 }, true],
]) {
  test(`a lane queue's retry delay of ${retryDelayMs} and a worker's of ${workerOptions.retryDelayMs}`, async (t) => {
    const queue = connect(t).laneQueue(`delay-${retryDelayMs}-${workerOptions.retryDelayMs}`);
    // With the worker's backoff, ten retries would take longer than `drain` waits.
    const failures = backsOff ? 1 : 10;
    await queue.create({ retryDelayMs, retryLimit: failures });
    await queue.send(1);
    const times = [];
    await drain(queue, () => assert(times.push(performance.now()) > failures), workerOptions);
    assert.equal(times.length, failures + 1);
    if (backsOff) assert(times[1] - times[0] >= 500);
  });
}

/** Returns the handled messages. The first handlers end only when all eight are busy. */
async function fillHandlers(queue) {
  const held = [];
  await drain(queue, (message) => (held.push(message), until(() => held.length >= 8)), { concurrency: 8 });
  return held;
}

test('one receive fills the idle handlers from FIFO groups that have a backlog', async (t) => {
  const proxy = await startProxy(t);
  const { queue, send } = await createQueue(connect(t, { urls: proxy.url }), 'fifo', 1);
  await Promise.all(range(24).map((n) => send(n, `g${n % 8}`)));
  const held = await fillHandlers(queue);
  assert.deepEqual(
    held.toSorted((a, b) => (a.data % 8) - (b.data % 8)).map(({ data, attempt }) => [data, attempt]),
    range(8).flatMap((group) => [0, 8, 16].map((n) => [group + n, 1])),
  );
  // The first receive shows the kind of queue.
  assert.deepEqual(receiveSizes(proxy).slice(0, 2), [1, 7]);
  assert(!proxy.requests.some(({ path }) => path.endsWith('/release')));
});

for (const kind of ['lane', 'standard']) {
  test(`${kind}: a rate of an hour or more without a burst stays paced, and warns once`, async (t) => {
    const warnings = [];
    const { queue } = await createQueue(connect(t, { logger: { warn: (text) => warnings.push(text) } }), kind);
    const set = (rate) => (kind === 'lane' ? queue.setRate('g', rate) : queue.create({ limits: { perKey: { rate } } }));
    await set({ count: 1_000, perSeconds: 3_599 });
    await set({ count: 1_000, perSeconds: 86_400, burst: 0 });
    assert.deepEqual(warnings, []);
    for (const count of [1_000, 2_000]) await set({ count, perSeconds: 86_400 });
    assert.equal(warnings.length, 1);
    assert.match(warnings[0], /one message every 86\.4 s; set burst: 1000 /);
    if (kind === 'lane') assert.deepEqual(await queue.rate('g'), { count: 2_000, perSeconds: 86_400 });
    else assert.equal((await queue.info()).limits.perKey.rate.burst, 0);
  });
}

test("a test can replace a queue's send to catch its jobs", async (t) => {
  const queue = connect(t).messageQueue('mocked');
  const job = queue.job('job', () => {}, { maxAttempts: 2 });
  t.mock.method(queue, 'send', async () => ({ id: 'message', jobId: 'job', duplicate: false }));
  assert.equal((await job.send()).id, 'job');
});

test('no response is rejected for a new field', async (t) => {
  const addField = (key, value) =>
    value?.constructor === Object && key !== 'attributes' ? { laterField: { any: [1] }, ...value } : value;
  const proxy = await startProxy(t, () => ({ revive: addField }));
  const warnings = [];
  const client = connect(t, { urls: [proxy.url, proxy.url], logger: { warn: (text) => warnings.push(text) } });
  const rate = { count: 1_000, perSeconds: 1 };

  for (const kind of ['lane', 'fifo', 'standard']) {
    const { queue, send } = await createQueue(client, kind);
    await (kind === 'lane' ? queue.setRate('g', rate) : queue.create({ limits: { rate } }));
    if (kind === 'lane') assert.deepEqual(await queue.rate('g'), rate);
    assert((await queue.info()).laterField);
    assert(await queue.findMessage((await send(1)).id));
    await drain(queue, ({ body }) => Promise.reject(new DeadLetter(body)));
    await until(async () => (await queue.deadLetters())[0]?.error === '1');
    assert.equal(await queue.replay(), 1);
    await drain(queue, (message) =>
      client.transaction().ack(message).kvIncr('later', 'n', 1, { forever: true }).commit(),
    );
  }
  assert.equal((await client.kv('later').get('n')).value, 3);
  assert.equal((await client.kv('later').list()).length, 1);
  assert.equal(await client.lock('later').hold(() => 1), 1);
  await client.timers('later').schedule('key', 1, { delayMs: 3_600_000 });
  assert.equal((await client.timers('later').peek('key')).data, 1);

  const queue = client.messageQueue('later-jobs');
  const job = queue.job('job', () => 1);
  const plan = client.workflow();
  plan.step('only', [job.call()]);
  const [flow, handle] = [await plan.start(), await job.send()];
  void queue.jobWorker().run();
  assert.deepEqual(
    [await handle.result(), (await flow.wait()).state, await flow.results('only')],
    [1, 'succeeded', [1]],
  );
  await client.schedule('later').put(1, { queue: 'later-jobs-dead', cron: '@yearly' });
  assert.equal((await client.schedules()).length, 1);

  const topic = client.topic('later');
  await topic.create();
  await topic.subscribe({ queue: 'later-jobs-dead' });
  assert.equal((await topic.publish(1)).duplicate, false);
  assert.equal((await topic.subscriptions()).length, 1);
  await assert.rejects(client.topic('missing').info(), { name: 'NotFoundError', code: 'topic_not_found' });
  await client.close();
  assert.deepEqual(warnings, []);
});

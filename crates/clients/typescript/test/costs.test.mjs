// A job's cost and charge, a retry that pauses, and a debounce's longest wait.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { DeadLetter, RetryAfter, Sleep } from 'laneway';
import { testJob } from 'laneway/testing';

import { newQueue, serve } from './run-job.mjs';
import { connect, startProxy, until } from './support.mjs';

test('a cost goes with a send, a call and a schedule, and must fit the rate', async (t) => {
  const client = connect(t);
  const queue = newQueue(client);
  const costOf = async ({ id, jobId = id }) => (await client.job(jobId).status()).cost;
  const ask = queue.job('ask', () => {});
  await queue.create({ limits: { rate: { count: 100, perSeconds: 60 } } });
  const workflow = client.workflow();
  workflow.step('only', [ask.call(undefined, { cost: 3 })]);
  const { value: step } = await (await workflow.start()).jobs('only').next();
  const schedule = client.schedule(queue.name);
  await schedule.put({}, { queue: queue.name, cron: '@yearly', keepMs: 60_000, cost: 4 });
  const sent = [await ask.send(undefined, { cost: 2 }), step, await schedule.run()];
  assert.deepEqual(await Promise.all(sent.map(costOf)), [2, 3, 4]);
  await assert.rejects(ask.send(undefined, { cost: 101 }), { code: 'invalid_request' });
  for (const cost of [0, 1.5, NaN]) await assert.rejects(ask.send(undefined, { cost }), { code: 'invalid_argument' });
});

for (const [outcome, thrown] of Object.entries({
  ack: undefined,
  retry: new RetryAfter(3_600_000),
  'dead letter': new DeadLetter('no'),
  sleep: new Sleep(3_600_000),
})) {
  test(`the charges of a run add up, and travel with its ${outcome}`, async (t) => {
    const queue = newQueue(connect(t));
    const ask = queue.job('ask', ({ amounts }, job) => {
      for (const amount of amounts) job.charge(amount);
      if (thrown) throw thrown;
    });
    const handles = [await ask.send({ amounts: [30, 12] }), await ask.send({ amounts: [0] }, { cost: 5 })];
    serve(t, queue, 'broker', { concurrency: 1 });
    await until(async () => (await handles[0].status()).charged === 42 && (await handles[1].status()).charged === 0);
  });
}

for (const maxAttempts of [1, 2]) {
  test(`a retry pauses its tenant and no other, with ${maxAttempts} attempts`, async (t) => {
    const client = connect(t);
    const queue = newQueue(client);
    const handler = (_, job) => {
      if (job.group === 'acme') throw new RetryAfter(3_600_000, 'too many requests', { pause: true });
    };
    const ask = queue.job('ask', handler, { maxAttempts });
    await queue.create({ fairGroups: true });
    serve(t, queue);
    const first = await ask.send(undefined, { group: 'acme' });
    await until(async () => (await first.status()).lastError === 'too many requests');
    const held = await ask.send(undefined, { group: 'acme' });
    await ask.sendAndWait(undefined, { group: 'other' });
    assert.equal((await held.status()).heldBy, 'groupPaused');
  });
}

test('a broker that takes no costs gets outcomes without them, and the worker warns once of each', async (t) => {
  const revive = (key, value) => (key === 'takesCosts' ? undefined : value);
  const proxy = await startProxy(t, () => ({ revive }));
  const warnings = [];
  const queue = newQueue(connect(t, { urls: proxy.url, logger: { warn: (text) => warnings.push(text) } }));
  const ask = queue.job('ask', (_, job) => {
    job.charge(5);
    if (job.attempt < 3) throw new RetryAfter(0, { pause: true });
  });
  serve(t, queue);
  await ask.sendAndWait();
  assert.deepEqual([warnings.length, proxy.requests.filter(({ body }) => /"charge"|"pause"/.test(body))], [2, []]);
});

test('steady sends postpone a debounced job only until its longest wait', async (t) => {
  const index = newQueue(connect(t)).job('index', () => {});
  const debounce = { uniqueKey: 'page', onDuplicate: 'replace', maxWaitMs: 7_200_000 };
  const handle = await index.send(undefined, { ...debounce, delayMs: 3_600_000 });
  const firstDue = Date.parse((await handle.status()).dueAt);
  const last = await index.send(undefined, { ...debounce, delayMs: 86_400_000 });
  assert.equal(Math.round((Date.parse((await last.status()).dueAt) - firstDue) / 60_000), 60);
});

test("a test's job adds up its charges", () => {
  const job = testJob();
  for (const amount of [30, 12]) job.charge(amount);
  for (const amount of [-1, 0.5, undefined]) assert.throws(() => job.charge(amount), { code: 'invalid_argument' });
  assert.equal(job.charged, 42);
});

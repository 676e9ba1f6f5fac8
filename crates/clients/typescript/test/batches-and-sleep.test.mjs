import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';

import { DeadLetter, Sleep } from 'laneway';
import { inline, testBatch } from 'laneway/testing';

import { connect, counts, createQueue, groupFor, isDrained, range, startProxy, until } from './support.mjs';

const HOUR = 3_600_000;
const values = (messages) => messages.map(({ data }) => data);
const sorted = (numbers) => [...numbers].sort((a, b) => a - b);

async function runBatches(queue, handler, options, isDone = () => isDrained(queue)) {
  const worker = queue.batchWorker(handler, { ...groupFor(queue), retryDelayMs: 0, ...options });
  await Promise.race([worker.run(), until(isDone)]).finally(() => worker.stop());
  await worker.run();
}

for (const kind of ['lane', 'fifo', 'standard']) {
  test(`${kind}: a backlog gives full batches, and a stop releases the rest`, async (t) => {
    const { queue, send } = await createQueue(connect(t), kind, 1);
    await Promise.all(range(480).map((n) => send(n, String(n % 8))));
    const seen = [];
    await runBatches(
      queue,
      (batch) => seen.push(values(batch)),
      { size: 150, waitMs: HOUR },
      () => seen.length >= 2,
    );
    assert.deepEqual(new Set(seen.map(({ length }) => length)), new Set([150]));
    await runBatches(queue, (batch) => seen.push(values(batch)), { size: 150, waitMs: 0 });
    assert.deepEqual(sorted(seen.flat()), range(480));
  });

  test(`${kind}: only the bad messages use an attempt`, async (t) => {
    const { queue, send } = await createQueue(connect(t), kind, 1);
    await Promise.all(range(20).map((n) => send(n)));
    const stored = [];
    const store = async (batch) => {
      if (values(batch).includes(5)) throw new Error('thrown');
      if (values(batch).includes(17)) {
        await once(batch[0].signal, 'abort');
        return batch.forEach((message) => message.fail('after the timeout'));
      }
      for (const message of batch) {
        if (message.data !== 12) stored.push(message.data);
        else message.fail('marked');
        if (message.data === 12 && message.lane) return;
      }
    };
    await runBatches(queue, store, { size: 8, waitMs: 10, concurrency: 2, timeoutMs: 20 });
    assert.deepEqual(
      kind === 'standard' ? sorted(stored) : stored,
      range(20).filter((n) => ![5, 12, 17].includes(n)),
    );
    await until(async () => (await queue.deadLetters()).length >= 3);
    const errors = Object.fromEntries((await queue.deadLetters()).map(({ body, error }) => [body, error]));
    assert.deepEqual(errors, { 5: 'thrown', 12: 'marked', 17: 'the handler timed out after 20 ms' });
  });

  test(`${kind}: each call gets the messages as they were sent, and sees its own changes`, async (t) => {
    const { queue, send } = await createQueue(connect(t), kind, 1);
    await Promise.all(range(8).map((n) => send({ n, price: 5, id: 2n ** 60n })));
    const stored = [];
    const store = (batch) => {
      for (const { data, attributes } of batch) {
        data.price *= 100;
        attributes.calls = `${attributes.calls ?? ''}x`;
      }
      if (batch.some(({ data }) => data.n === 7)) throw new Error('bad row');
      stored.push(...batch.map(({ data, attributes }) => [data.price, data.id, attributes.calls]));
    };
    await runBatches(queue, store, { size: 8, waitMs: HOUR });
    assert.deepEqual(stored, Array(7).fill([500, 2n ** 60n, 'x']));
  });

  test(`${kind}: messages that a transaction acknowledged do not run again`, async (t) => {
    const client = connect(t);
    const { queue, send } = await createQueue(client, kind, 1);
    await Promise.all(range(4).map((n) => send(n)));
    const calls = [];
    const store = async (batch) => {
      if (calls.push(values(batch)) > 1) return;
      await client.transaction().ack(batch[0]).commit();
      throw new Error('after the commit');
    };
    await runBatches(queue, store, { size: 4, waitMs: HOUR });
    assert.deepEqual(calls.slice(1).flat(), calls[0].slice(1));
  });
}

test('the test helpers run a batch handler', async (t) => {
  const queue = connect(t).laneQueue('inline');
  const error = new DeadLetter('zero');
  const store = queue.batchHandler(([message]) => message.data || message.fail(error), { group: 'g', size: 5 });
  const { sent, stop } = inline();
  t.after(stop);
  await queue.send(1);
  await assert.rejects(queue.send(0), error);
  const batch = testBatch([0]);
  store(batch);
  assert.deepEqual([sent[0].state, batch[0].failure], ['succeeded', error]);
  assert.throws(() => queue.batchWorker(store), /size must be/);
});

test('inline: each group and attempt gets the message as it was sent', async (t) => {
  const queue = connect(t).laneQueue('inline-changes');
  const prices = [];
  const store = ([{ data, attempt, fail }]) => {
    prices.push((data.rows[0].price *= 100));
    if (attempt === 1) fail('again');
  };
  for (const group of ['a', 'b']) queue.batchHandler(store, { group, size: 5 });
  t.after(inline().stop);
  await queue.send({ rows: [{ price: 5 }] });
  assert.deepEqual(prices, [500, 500, 500, 500]);
});

test('one tenant uses a raised concurrency, and lowering it interrupts nothing', async (t) => {
  const queue = connect(t).messageQueue('tenants');
  await queue.create({ fairGroups: true });
  await Promise.all(range(5).map((n) => queue.send(n, { group: 'tenant' })));
  let [calls, isOpen] = ['', false];
  const worker = queue.worker(async ({ signal }) => {
    calls += '(';
    await until(async () => isOpen && (await counts(queue)));
    calls += signal.aborted ? '!' : ')';
  });
  void worker.run();
  await until(() => calls === '(');
  worker.setConcurrency(3);
  await until(() => calls === '(((');
  worker.setConcurrency(1);
  isOpen = true;
  await until(() => calls.length === 10);
  assert.equal(calls, '((()))()()');
});

function approve(_, job) {
  if (job.wakeValue === undefined) throw new Sleep(HOUR);
  return [job.wakeValue, job.sleeps, job.attempt];
}

for (const mode of ['worker', 'inline']) {
  test(`${mode}: a sleeping job is found and woken without using an attempt`, async (t) => {
    const client = connect(t);
    const queue = client.messageQueue(`sleep-${mode}`);
    const job = queue.job('approve', approve, { maxAttempts: 1, retryOn: [RangeError] });
    const large = queue.job('large', () => 'x'.repeat(2 ** 20 - 2));
    if (mode === 'inline') t.after(inline().stop);
    else void queue.jobWorker().run();
    const sent = await job.send({}, { uniqueKey: 'a&b' });
    await until(async () => (await sent.status()).sleeping);
    await (await queue.findJob('a&b')).wake();
    assert.deepEqual(await sent.result(), [null, 1, 1]);
    assert.equal(await queue.findJob('a&b'), undefined);
    await assert.rejects(sent.wake(1), { code: 'job_ended' });

    const workflow = client.workflow();
    workflow.step('ask', [job.call()]);
    workflow.step('then', [large.call()], { after: ['ask'] });
    const started = await workflow.start();
    for await (const { id } of started.jobs('ask')) await client.job(id).wake('yes');
    assert.equal((await started.wait()).state, 'succeeded');
    assert.equal((await started.results('ask'))[0][0], 'yes');
    assert.equal((await started.results('then'))[0].length, 2 ** 20 - 2);
  });
}

test('a refused sleep or result fails its job', async (t) => {
  const results = [{ error: { code: 'payload_too_large', message: 'above 64 KiB', retryable: false } }];
  const refusal = { status: 200, body: { results, acks: results, messages: [] } };
  const proxy = await startProxy(t, ({ body }) => body.includes('"result":') && refusal);
  const client = connect(t, { urls: proxy.url });
  const queue = client.messageQueue('refuses');
  const [sleeps, returns] = [queue.job('approve', approve), queue.job('returns', () => 1)];
  await queue.create({ fifo: true });
  void queue.jobWorker().run();
  await assert.rejects((await sleeps.send({}, { group: 'a' })).result(), /cannot sleep/);
  await assert.rejects((await returns.send({}, { group: 'a' })).result(), /above 64 KiB/);
  await client.close();
});

test('a paused queue is purged of what waits', async (t) => {
  const { queue } = await createQueue(connect(t), 'standard');
  await queue.pause();
  await Promise.all([queue.send(1), queue.send(2), queue.send(3, { delayMs: HOUR })]);
  assert.equal((await queue.info()).paused, true);
  assert.deepEqual([await queue.purgeWaiting(), await queue.purgeWaiting({ includeDelayed: true })], [2, 1]);
  await queue.resume();
  assert.equal((await queue.info()).paused, false);
});

// The test modes, which keep an application away from its broker.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { DeadLetter, Postpone } from 'laneway';
import { inline, record, recordTransactions, startBroker } from 'laneway/testing';

import { connect, startProxy } from './support.mjs';

/** An application whose own broker must hear nothing. */
async function application(t, mode, options) {
  const own = await startProxy(t);
  const client = connect(t, { urls: own.url, token: 'secret', ...options });
  t.after(() => (mode?.stop(), assert.deepEqual(own.requests, [])));
  return { client, queue: client.messageQueue('shop'), sent: mode?.sent };
}

test('inline runs a job, and then the jobs that it sends, through JSON', async (t) => {
  const { client, queue, sent } = await application(t, inline());
  const events = [];
  const mail = queue.job('mail', ({ at }) => events.push(`mail ${typeof at}`));
  const price = queue.job('price', () => 2n ** 60n);
  const resize = client.messageQueue('images').declare('resize');
  const checkout = queue.job('checkout', async ({ order }) => {
    await mail.send({ at: new Date() }, { delayMs: 86_400_000 });
    await resize.send({ order });
    await client.laneQueue('orders').send(order, { lane: 'ada' });
    const total = await (await price.send()).result();
    events.push('checkout');
    return total;
  });
  const handle = await checkout.send({ order: 7 });
  assert.deepEqual(events, ['checkout', 'mail string']);
  assert.equal(await handle.result(), 2n ** 60n);
  assert.deepEqual(
    sent.map(({ queue, name, state }) => `${queue} ${name} ${state}`),
    [
      'shop checkout succeeded',
      'shop mail succeeded',
      'images resize ready',
      'orders undefined ready',
      'shop price succeeded',
    ],
  );
  assert.deepEqual([sent[1].options.delay, sent[2].data, sent[3].lane], [86_400, { order: 7 }, 'ada']);
  await assert.rejects(client.job(sent[2].id).result(), { code: 'test_mode' });
  await assert.rejects(client.kv('shop').get('key'), { code: 'test_mode' });
  assert.throws(record, /on already/);

  const transaction = client.transaction();
  const committed = transaction.send(price.call());
  await transaction.commit();
  assert.equal((await committed.status()).state, 'succeeded');
  assert.equal((await price.send(undefined, { jobId: committed.id })).duplicate, true);
});

test('inline retries at once, throws the last error, and ends an endless job', async (t) => {
  const { queue, sent } = await application(t, inline());
  const options = { maxAttempts: 3, backoff: { delayMs: 3_600_000 }, giveUpOn: [RangeError] };
  const resume = (last, job) => (job.attempt < last ? (job.progress(job.attempt), assert.fail()) : job.lastProgress);
  const flaky = queue.job('flaky', resume, options);
  assert.equal(await (await flaky.send(3)).result(), 2);
  await assert.rejects(flaky.send(4), assert.AssertionError);
  const hopeless = queue.job('hopeless', () => new Array(-1), options);
  await assert.rejects(queue.job('outer', () => hopeless.send().then(() => 1)).send(), RangeError);
  assert.deepEqual(
    sent.map(({ state, attempts }) => `${state} ${attempts}`),
    ['succeeded 3', 'failed 3', 'succeeded 1', 'failed 1'],
  );
  await assert.rejects(queue.job('endless', () => Promise.reject(new Postpone(1))).send(), /over 10000 attempts/);
});

test('inline runs the steps of a workflow by their conditions', async (t) => {
  const { client, queue } = await application(t, inline({ throwErrors: false }));
  const square = queue.job('square', (n) => n * n);
  const split = queue.job('split', (_, job) => job.add('squares', { a: square.call(2), b: square.call(3) }));
  const join = queue.job('join', (_, job) => job.results('squares'));
  const broken = queue.job('broken', () => Promise.reject(new DeadLetter('no')));
  const run = async (onFailure) => {
    const flow = client.workflow({ onFailure });
    const squares = flow.step('squares', [], { after: [flow.step('split', [split.call()])] });
    const after = [flow.step('join', [join.call(), broken.call()], { after: [squares] })];
    for (const when of ['succeeded', 'failed', 'ended']) flow.step(when, [square.call(1)], { after, when });
    const started = await flow.start();
    assert.deepEqual(await started.results('join'), [[4, 9]]);
    const { state, steps } = await started.wait();
    return [state, ...steps.slice(2).map((step) => step.state)].join(' ');
  };
  assert.equal(await run('continue'), 'failed failed skipped succeeded succeeded');
  assert.equal(await run('park'), 'parked running waiting waiting waiting');
});

test('record only lists', async (t) => {
  const { client, queue, sent } = await application(t, record());
  const mail = queue.job('mail', assert.fail);
  const handle = await mail.send({ to: 'ada' }, { priority: 5 });
  await client.topic('events').publish(1);
  assert.deepEqual(
    sent.map(({ queue, name, data, options }) => [queue, name, data, options.priority]),
    [
      ['shop', 'mail', { to: 'ada' }, 5],
      ['events', undefined, 1, undefined],
    ],
  );
  await assert.rejects(handle.result(), { code: 'test_mode' });
  assert.equal(await handle.cancel(), true);
  await assert.rejects(handle.result(), { state: 'cancelled' });

  const commits = recordTransactions(client);
  const transaction = client.transaction();
  transaction.send(mail.call({ to: 'bob' }), { group: 'g' });
  await transaction.commit();
  assert.deepEqual(commits[0].sent, [
    { queue: 'shop', name: 'mail', lane: 'g', data: { to: 'bob' }, options: { group: 'g' } },
  ]);
});

test("a test broker takes over the application's own client", async (t) => {
  const { client, queue } = await application(t);
  const broker = await startBroker({ redirect: true });
  t.after(() => broker.stop());
  await client.kv('shop').put('stock', 3, { forever: true });
  const mode = inline();
  t.after(mode.stop);
  const stock = queue.job('stock', async () => (await client.kv('shop').get('stock')).value);
  assert.equal(await (await stock.send()).result(), 3);
  await assert.rejects(queue.info(), { code: 'queue_not_found' });
  await queue.create({ retentionMs: 60_000 });
  assert.equal((await queue.info()).retention, 60);
});

test('create needs no broker', async (t) => {
  const { client, queue } = await application(t, inline());
  await queue.create({ deadLetterQueue: 'dead', limits: { rate: { count: 1, perSeconds: 1 } } });
  await client.laneQueue('orders').create({ retryDelayMs: 1000 });
  await client.topic('events').create();
  await assert.rejects(queue.create({ maxReceives: 1 }), { code: 'invalid_argument' });
});

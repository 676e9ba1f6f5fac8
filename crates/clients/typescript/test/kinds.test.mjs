// Transactions with message queues, and names of the other kind.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { ConditionError, NotFoundError, OutcomeUnknownError } from 'laneway';
import { recordTransactions, testMessage } from 'laneway/testing';

import { connect, contents, counts, createQueue, drain, range, startProxy, until } from './support.mjs';

test('a name of the other kind fails and says what to use', async (t) => {
  const client = connect(t);
  const { name } = (await createQueue(client, 'standard')).queue;
  const lanes = client.laneQueue(name);
  for (const call of [
    () => lanes.send(1),
    () => lanes.worker(() => {}, { group: 'g' }).run(),
    () => client.timers(name).schedule('k', 1, { delayMs: 60_000 }),
    () => client.transaction().schedule(name, 'k', 1, { delayMs: 60_000 }).commit(),
  ]) {
    await assert.rejects(call, { code: 'wrong_queue_kind', retryable: false, message: /is a message queue/ });
  }
  await client.laneQueue('events').send(1);
  await assert.rejects(client.messageQueue('events').send(1), /a lane queue has this name/);
});

test('a name goes to the message queue until it has a twin', async (t) => {
  const client = connect(t);
  const { queue } = await createQueue(client, 'fifo');
  const twin = client.laneQueue(queue.name);
  await client.transaction().send(queue.name, { to: 'ada' }, { lane: 'a' }).commit();
  assert.deepEqual(await contents(queue), [{ to: 'ada' }]);
  await assert.rejects(twin.info(), NotFoundError);

  await twin.create();
  await twin.send(1);
  await client.transaction().send(queue.name, 2).send(twin, 3).send(queue, 4, { group: 'a' }).commit();
  assert.deepEqual([await contents(twin), await contents(queue)], [[1, 2, 3], [4]]);
});

test("a transaction's send takes the options of its queue", async (t) => {
  const client = connect(t);
  const { queue } = await createQueue(client, 'standard');
  const transaction = client.transaction();
  assert.throws(() => transaction.send(queue.name, 0, { delayMs: 1000 }), /without a message queue object/);
  assert.throws(() => transaction.send(queue, 0, { lane: 'a' }), /no option 'lane'/);
  await transaction.send(queue, 1, { delayMs: 3_600_000 }).send(queue, 2, { uniqueKey: 'k', priority: 9 }).commit();
  assert.equal((await queue.send(3, { uniqueKey: 'k' })).duplicate, true);
  const { visible, delayed } = (await queue.info()).approximate;
  assert.deepEqual([visible, delayed], [1, 1]);
});

for (const kind of ['fifo', 'standard']) {
  test(`${kind}: a handler acknowledges its message in a transaction`, async (t) => {
    const [proxy, warnings, done] = [await startProxy(t), [], []];
    const client = connect(t, { urls: proxy.url, logger: { warn: (text) => warnings.push(text) } });
    const [{ queue, send }, emails] = [await createQueue(client, kind), (await createQueue(client, 'standard')).queue];
    const events = `${kind}-events`;
    const renewals = () => proxy.requests.filter(({ path }) => path.endsWith('/visibility')).length;
    await Promise.all(range(6).map((n) => send(n)));
    const handle = async (job) => {
      if (job.data % 2) {
        const begin = () => client.transaction().ack(job).send(emails, job.data);
        await assert.rejects(begin().kvDelete(kind, 'missing', { expect: 7 }).commit(), ConditionError);
        await begin()
          .send(events, job.data)
          .kvIncr(kind, 'count', 1, { forever: true })
          .schedule(events, String(job.data), job.data, { delayMs: 3_600_000 })
          .commit();
      }
      if (job.data === 3) {
        const seen = renewals();
        await until(() => renewals() > seen);
        await sleep(300);
      }
      done.push(job);
    };
    await drain(queue, handle, { prefetch: 10, leaseSeconds: 6 });
    const numbers = (jobs) => jobs.map(({ data }) => data).toSorted();
    assert.deepEqual([numbers(done), done.filter(({ signal }) => signal.aborted), warnings], [range(6), [], []]);
    const acks = proxy.requests.filter(({ path }) => /\/(ack|receive)$/.test(path));
    assert.deepEqual(numbers(done.filter(({ receipt }) => acks.some(({ body }) => body.includes(receipt)))), [0, 2, 4]);
    assert.deepEqual((await contents(emails)).toSorted(), [1, 3, 5]);
    assert.deepEqual((await contents(client.laneQueue(events))).toSorted(), [1, 3, 5]);
    assert.equal((await client.kv(kind).get('count')).value, 3);
    assert.equal((await client.timers(events).list()).length, 3);
  });
}

test('a transaction whose response is lost sends to a message queue once', async (t) => {
  let commits = 0;
  const proxy = await startProxy(t, ({ path }) =>
    path.endsWith('/transaction') && commits++ % 2 === 0 ? 'lose' : undefined,
  );
  const client = connect(t, { urls: proxy.url });
  const { queue } = await createQueue(client, 'standard');
  await client.transaction().send(queue.name, 1).commit();
  await client.transaction().send(queue, 2).commit();
  await assert.rejects(client.transaction().send(queue, 3, { uniqueKey: 'k' }).commit(), OutcomeUnknownError);
  assert.equal((await counts(queue)).pending, 3);
});

test('a recording shows a send to a message queue', async (t) => {
  const proxy = await startProxy(t);
  const client = connect(t, { urls: proxy.url });
  const [commits, job, options] = [recordTransactions(client), testMessage(7), { group: 'ada', delayMs: 5000 }];
  await client.transaction().ack(job).send('events', 1).send(client.messageQueue('emails'), 7, options).commit();
  assert.deepEqual(commits[0].acked, [job]);
  assert.deepEqual(commits[0].sent, [
    { queue: 'events', lane: 'Default', data: 1 },
    { queue: 'emails', lane: 'ada', data: 7, options },
  ]);
  assert.deepEqual(proxy.requests, []);
});

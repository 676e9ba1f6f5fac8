// Job controls, schedules and topics.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { InvalidRequestError, NotFoundError } from 'laneway';

import {
  NO_LEADER,
  connect,
  contents,
  counts,
  createQueue,
  drain,
  isSend,
  range,
  startProxy,
  until,
  url,
} from './support.mjs';

const HOUR_MS = 3_600_000;

const peek = async ({ name }) => (await (await fetch(`${url}/v1/queues/${name}/messages?limit=100`)).json()).messages;

/** A client whose first request that matches meets `fault`. */
async function failingOnce(t, matches, fault) {
  let hasFailed = false;
  const proxy = await startProxy(t, (request) => !hasFailed && (hasFailed = matches(request)) && fault);
  return connect(t, { urls: proxy.url });
}

test('a message for later can be rescheduled and cancelled', async (t) => {
  const client = connect(t);
  const { queue } = await createQueue(client, 'standard');
  const deliverAt = new Date(Date.now() + 720 * HOUR_MS);
  const kept = await queue.send('kept', { deliverAt, priority: 7, uniqueKey: 'k', ttlMs: HOUR_MS });
  const [shown] = await peek(queue);
  assert.deepEqual([new Date(shown.deliverAt), shown.priority, shown.uniqueKey], [deliverAt, 7, 'k']);
  assert.equal(new Date(shown.expiresAt) - deliverAt, HOUR_MS);

  const dropped = await queue.send('dropped', { delayMs: 24 * HOUR_MS });
  assert.deepEqual([await queue.cancel(dropped.id), await queue.cancel(dropped.id)], [true, false]);
  await assert.rejects(queue.reschedule(dropped.id, { delayMs: 1 }), NotFoundError);
  await assert.rejects(client.messageQueue('missing').cancel(kept.id), {
    code: 'queue_not_found',
    message: /^queue "missing": /,
  });
  await assert.rejects(queue.send(1, { deliverAt: new Date('soon') }), InvalidRequestError);

  assert((await queue.reschedule(kept.id, { delayMs: 0 })) < deliverAt);
  const receive = () => fetch(`${url}/v1/queues/${queue.name}/receive`, { method: 'POST', body: '{}' });
  await until(async () => (await (await receive()).json()).messages.length);
  await assert.rejects(queue.cancel(kept.id), { code: 'in_flight' });
});

test('an invalid job fails alone', async (t) => {
  const { queue } = await createQueue(connect(t), 'standard');
  const options = [
    {},
    { priority: 10 },
    { priority: 9 },
    { onDuplicate: 'replace' },
    { ttlMs: HOUR_MS },
    { delayMs: 1e12 },
  ];
  const results = await Promise.allSettled(options.map((each, index) => queue.send(index, each)));
  assert.deepEqual(
    results.map(({ reason }) => reason instanceof InvalidRequestError),
    [false, true, false, true, false, true],
  );
  assert.deepEqual((await contents(queue)).sort(), [0, 2, 4]);
});

test('the last send of a unique key wins although the first is retried', async (t) => {
  const { queue } = await createQueue(await failingOnce(t, isSend, NO_LEADER), 'standard');
  const options = { uniqueKey: 'k', onDuplicate: 'replace', delayMs: HOUR_MS };
  const sent = await Promise.all(range(250).map((n) => queue.send(n, options)));
  assert.deepEqual(
    sent.map(({ duplicate }) => duplicate),
    range(250).map(Boolean),
  );
  assert.deepEqual(
    (await peek(queue)).map(({ body }) => body),
    ['249'],
  );
});

test('limits and rates are set and removed', async (t) => {
  const client = connect(t);
  const { queue } = await createQueue(client, 'standard');
  const rate = { count: 100, perSeconds: 60 };
  await queue.create({
    limits: { rate, perKey: { maxInFlight: 2 } },
    deadLetterQueue: 'expired',
    deadLetterOnExpiry: true,
  });
  assert.deepEqual((await queue.info()).limits, {
    rate: { count: 100, per: 60, burst: 0 },
    perKey: { maxInFlight: 2 },
  });
  await assert.rejects(queue.create({ limits: { maxInflight: 2 } }), InvalidRequestError);
  await queue.create({ limits: null, encryptionEnabled: true });
  const { limits, deadLetterOnExpiry, encryptionEnabled } = await queue.info();
  assert.deepEqual([limits, deadLetterOnExpiry, encryptionEnabled], [null, true, true]);

  const { queue: lanes } = await createQueue(client, 'lane');
  for (const wanted of [rate, { ...rate, burst: 2 }, null]) {
    await lanes.setRate('a/b', wanted);
    assert.deepEqual(await lanes.rate('a/b'), wanted);
  }
});

test('a schedule sends once per run', async (t) => {
  const client = await failingOnce(t, ({ path }) => path.endsWith('/run'), 'lose');
  const { queue } = await createQueue(client, 'standard');
  const schedule = client.schedule('leap-day');
  const info = await schedule.put(
    { n: 1 },
    { queue: queue.name, cron: '0 0 29 2 *', timeZone: 'Europe/Berlin', priority: 3 },
  );
  assert.equal(info.nextRuns.length, 5);
  const { id } = await schedule.run();
  assert.deepEqual(
    (await peek(queue)).map(({ messageId, body, priority }) => [messageId, body, priority]),
    [[id, '{"n":1}', 3]],
  );
  assert.equal((await schedule.put(1, { queue: queue.name, everyMs: 60_000, paused: true })).every, 60);
  assert.deepEqual(await client.schedules(), [await schedule.info()]);
  await schedule.delete();
  await assert.rejects(schedule.info(), NotFoundError);
});

test('a topic copies matching messages once', async (t) => {
  const client = await failingOnce(t, isSend, 'lose');
  const { queue } = await createQueue(client, 'standard');
  const topic = client.topic('orders');
  await topic.create();
  const subscription = await topic.subscribe({ queue: queue.name, raw: true, filter: { region: ['eu'] } });
  await Promise.all(['eu', 'us'].map((region) => topic.publish({ region }, { attributes: { region } })));
  await until(async () => (await counts(queue)).pending);
  assert.deepEqual(await contents(queue), [{ region: 'eu' }]);
  assert.deepEqual(
    (await topic.subscriptions()).map(({ id }) => id),
    [subscription],
  );
  await topic.unsubscribe(subscription);
  assert.equal((await topic.info()).subscriptions, 0);
  await topic.delete();
  await assert.rejects(topic.publish(1), NotFoundError);
});

test('a topic feeds both kinds of queue through a filter that changes', async (t) => {
  const client = connect(t);
  const [{ queue: lanes }, { queue: jobs }] = [
    await createQueue(client, 'lane'),
    await createQueue(client, 'standard'),
  ];
  const topic = client.topic('kinds');
  await topic.create();
  await assert.rejects(topic.subscribe({ queue: lanes.name }), /pass the lane queue object/);
  const subscription = await topic.subscribe({ queue: lanes, raw: true, filter: { region: ['eu'] } });
  await topic.subscribe({ queue: jobs, raw: true });
  await topic.publish('skipped', { attributes: { region: 'us' } });
  await topic.setFilter(subscription, { order: [1] }, { filterScope: 'body' });
  const publish = () => topic.publish({ order: 1 }, { group: 'ann', dedupId: '1' });
  const [first, second] = [await publish(), await publish()];
  assert.deepEqual([first.duplicate, second.duplicate, second.id], [false, true, first.id]);
  await assert.rejects(topic.setFilter(subscription), InvalidRequestError);
  await topic.setFilter(subscription, null);
  await topic.publish('all');
  await until(async () => (await counts(lanes)).pending === 2 && (await counts(jobs)).pending === 3);
  const seen = {};
  await drain(lanes, (message) => (seen[message.lane] = message.data));
  assert.deepEqual(seen, { ann: { order: 1 }, Default: 'all' });
});

test('a FIFO topic keeps order, and listings have every page', async (t) => {
  const client = connect(t);
  const { queue } = await createQueue(client, 'fifo');
  const topic = client.topic('many.fifo');
  await topic.create();
  await topic.create({ contentBasedDeduplication: true });
  await topic.subscribe({ queue: queue.name, raw: true });
  await Promise.all(range(120).map((n) => topic.publish(n, { group: 'g' })));
  await until(async () => (await counts(queue)).pending === 120);
  assert.deepEqual(await contents(queue), range(120));
  await Promise.all(range(100).map((n) => client.topic(`many-${n}`).create()));
  assert.equal((await client.topics()).filter(({ name }) => name.startsWith('many')).length, 101);
});

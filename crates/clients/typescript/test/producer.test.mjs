import assert from 'node:assert/strict';
import { test } from 'node:test';

import { InvalidRequestError, NotFoundError, OutcomeUnknownError, UnavailableError } from 'laneway';

import {
  NO_LEADER,
  connect,
  contents,
  createQueue,
  drain,
  freePort,
  isSend,
  range,
  startProxy,
  until,
  url,
} from './support.mjs';

for (const kind of ['lane', 'fifo']) {
  test(`${kind}: sends share requests, and keep their order when responses are lost`, async (t) => {
    let sends = 0;
    const proxy = await startProxy(t, (request) => (isSend(request) && sends++ % 3 === 0 ? 'lose' : undefined));
    const { queue, send } = await createQueue(connect(t, { urls: proxy.url, bufferMessages: 250 }), kind);
    await Promise.all(range(1000).map((n) => send(n, `l${n % 5}`)));
    assert(sends < 100, `${sends} requests`);
    const lanes = {};
    await drain(queue, ({ lane, data }) => (lanes[lane] ??= []).push(data), { concurrency: 4 });
    for (const lane of range(5))
      assert.deepEqual(
        lanes[`l${lane}`],
        range(200).map((n) => n * 5 + lane),
      );
  });

  test(`${kind}: an invalid message fails alone`, async (t) => {
    const { queue, send } = await createQueue(connect(t), kind);
    const results = await Promise.allSettled(range(9).map((n) => send(n, n === 4 ? 'x'.repeat(500) : 'a')));
    assert(results[4].reason instanceof InvalidRequestError);
    assert.deepEqual(await contents(queue), [0, 1, 2, 3, 5, 6, 7, 8]);
  });
}

test('a retry stores nothing twice without a deduplication window or id', async (t) => {
  let sends = 0;
  const proxy = await startProxy(t, (request) => (isSend(request) && sends++ % 2 === 0 ? 'lose' : undefined));
  const client = connect(t, { urls: proxy.url });
  const [lanes, jobs] = [client.laneQueue('no-window'), client.messageQueue('no-id')];
  await lanes.create({ dedupWindowMs: 0 });
  await jobs.create();
  for (const queue of [lanes, jobs]) {
    await queue.send('once');
    assert.deepEqual(await contents(queue), ['once']);
  }
  assert.equal(sends, 4);
});

test('a dedupId and deduplication by content report a duplicate', async (t) => {
  const client = connect(t);
  const byContent = client.messageQueue('by-content');
  await byContent.create({ fifo: true, contentBasedDeduplication: true });
  for (const send of [
    () => client.laneQueue('by-id').send(1, { dedupId: 'x' }),
    () => byContent.send(1, { group: 'a' }),
  ]) {
    const first = await send();
    assert.deepEqual([first.duplicate, await send()], [false, { id: first.id, duplicate: true }]);
  }
});

test('a message that fails with its partition is retried with the same request', async (t) => {
  const error = { code: 'no_leader', message: 'down', retryable: true };
  const responses = [{ status: 201, body: { messages: [{ messageId: 'first', duplicate: false }, { error }] } }];
  const proxy = await startProxy(t, (request) => (isSend(request) ? responses.pop() : undefined));
  const { send } = await createQueue(connect(t, { urls: proxy.url }), 'standard');
  const [first, second] = await Promise.all([send(1), send(2)]);
  assert.equal(first.id, 'first');
  assert.match(second.id, /^[\da-f-]{36}$/);
  const [one, two] = proxy.requests.filter(isSend).map(({ body, headers }) => [body, headers['idempotency-key']]);
  assert.deepEqual(one, two);
});

test('sends leave a node that is down or hangs', async (t) => {
  const [hung, down] = [await startProxy(t, () => 'hang'), `http://127.0.0.1:${await freePort()}`];
  const queue = connect(t, { urls: [hung.url, down, url], timeoutMs: 2000 }).laneQueue('failover');
  for (const n of range(10)) await queue.send(n);
  assert(hung.requests.filter(isSend).length < 10);
  assert.deepEqual(await contents(queue), range(10));
});

test('a send goes to the leader of its lane', async (t) => {
  // The slots are xxh3_64(seed + name) % 1024, as the reference implementation computes them.
  const slots = { 'customer-42': 6, é: 155 };
  const table = range(1024).map((slot) => Object.values(slots).indexOf(slot) + 1);
  const nodes = [];
  for (const node of [1, 2, 3]) {
    const routing = { node, slots: table, leaders: [1, 2, 3], queue: { seed: '0100000000000000', slot: null } };
    nodes.push(
      await startProxy(t, ({ path }) => (path.startsWith('/v1/routing') ? { status: 200, body: routing } : undefined)),
    );
  }
  const queue = connect(t, { urls: nodes.map((node) => node.url) }).laneQueue('routed');
  await until(async () => {
    for (const lane of Object.keys(slots)) await queue.send(1, { lane });
    return Object.keys(slots).every((lane, index) => nodes[index + 1].requests.findLast(isSend)?.body.includes(lane));
  });
});

test('a final failure says whether the message may be stored', async (t) => {
  let fault = NO_LEADER;
  const proxy = await startProxy(t, () => fault);
  const queue = connect(t, { urls: proxy.url, deliveryTimeoutMs: 1000 }).laneQueue('unknown');
  await assert.rejects(queue.send(1), { constructor: UnavailableError, retryable: true });
  fault = 'lose';
  await assert.rejects(queue.send(1), { constructor: OutcomeUnknownError, code: 'outcome_unknown', retryable: false });
  await assert.rejects(queue.send(1, { dedupId: 'x' }), { constructor: OutcomeUnknownError, retryable: true });
  await assert.rejects(connect(t).messageQueue('missing').send(1), {
    constructor: NotFoundError,
    code: 'queue_not_found',
    status: 404,
  });
});

test('a full buffer makes sends wait, and close flushes them', async (t) => {
  for (const limit of [{ bufferMessages: 2 }, { bufferBytes: 2500 }]) {
    const proxy = await startProxy(t);
    const client = connect(t, { urls: proxy.url, ...limit });
    const queue = client.laneQueue('bounded');
    let sent = 0;
    for (const n of range(6)) queue.send('x'.repeat(1000), { lane: `l${n}` }).then(() => sent++);
    await client.close();
    assert.equal(sent, 6);
    assert.deepEqual(
      proxy.requests.map(({ body }) => JSON.parse(body).items.length),
      [2, 2, 2],
    );
    await assert.rejects(queue.send(1), { code: 'closed' });
  }
});

test('a payload must be JSON, and is copied when it is sent', async (t) => {
  for (const kind of ['lane', 'standard']) {
    const { queue, send } = await createQueue(connect(t), kind);
    for (const bad of [undefined, NaN, () => {}]) await assert.rejects(send(bad), InvalidRequestError);
    const payload = { text: 'é \ud83d' };
    const sent = send(payload);
    payload.text = 'changed';
    await sent;
    assert.deepEqual(await contents(queue), [{ text: 'é \ud83d' }]);
  }
});

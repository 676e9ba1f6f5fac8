// The faults and the movable clock of a test's broker.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { InvalidRequestError } from 'laneway';
import { startBroker, withBroker } from 'laneway/testing';

const DAY_MS = 86_400_000;

test('advance releases a delayed message, and wrong settings are refused', async () => {
  await withBroker({}, async (broker) => {
    const queue = broker.client().messageQueue('reminders');
    await queue.create();
    await queue.send('renew', { delayMs: 30 * DAY_MS });
    await broker.advance(29 * DAY_MS);
    assert.equal((await queue.info()).approximate.visible, 0);
    await broker.advance(DAY_MS);
    assert.equal((await queue.info()).approximate.visible, 1);
    await assert.rejects(broker.advance(-1), InvalidRequestError);
    await assert.rejects(broker.setFaults('repaet'), /unknown fault "repaet"/);
  });
});

test('a test that fails prints the seed and the fault that exposed it', async (t) => {
  const printed = [];
  t.mock.method(process.stderr, 'write', (text) => printed.push(text));
  const failing = withBroker({ faults: 'repeat=1', seed: 7 }, async (broker) => {
    const queue = broker.client({ logger: { warn: () => {} } }).messageQueue('shop');
    let runs = 0;
    const checkout = queue.job('checkout', () => ++runs);
    const sent = await checkout.send({});
    const worker = queue.jobWorker();
    const working = worker.run();
    try {
      assert.equal(await sent.result(), 1, 'it ran twice');
    } finally {
      await Promise.all([worker.stop(), working]);
    }
  });
  await assert.rejects(failing, /it ran twice/);
  assert.match(printed.join(''), /faults: 'repeat=1', seed: 7: 1 happened.*\nrepeat, queue "shop", message "/);
});

test('a test fails if its fault never happened', async (t) => {
  t.mock.method(process.stderr, 'write', () => true);
  const idle = () => {};
  await assert.rejects(withBroker({ faults: 'repeat' }, idle), /the fault repeat never happened: it needs an ack/);
  await withBroker({ faults: 'repeat', requireFaults: false }, idle);
  const broker = await startBroker();
  await broker.setFaults('all');
  await assert.rejects(broker.stop(), /no fault happened/);
  await broker.stop();
});

test('the leader is killed, frozen and cut off at a chosen moment', async () => {
  await withBroker({ nodes: 3 }, async (broker) => {
    const queue = broker.client({ logger: { warn: () => {} } }).messageQueue('orders');
    await queue.create();
    await assert.rejects(fetch(`${await broker.killLeader()}/livez`));
    await queue.send('during');
    await broker.heal();
    for (const begin of [broker.freezeLeader, broker.cutOffLeader]) {
      assert.equal(await begin(), broker.urls[2]);
      await broker.heal();
    }
    const happened = (await broker.faults()).map((event) => event.fault);
    assert.deepEqual(happened, ['kill', 'freeze', 'cut-off']);
  });
});

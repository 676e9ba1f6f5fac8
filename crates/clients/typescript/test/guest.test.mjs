// The library in an application's process, and in an outage.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import net from 'node:net';
import { test } from 'node:test';

import { Client, ConditionError, LockLostError, UnavailableError } from 'laneway';
import * as testing from 'laneway/testing';

import {
  NO_LEADER,
  connect,
  contents,
  createQueue,
  drain,
  groupFor,
  isSend,
  range,
  startProxy,
  until,
} from './support.mjs';

const OVERLOADED = { status: 503, body: { error: 'nothing was done', code: 'overloaded' } };

test('each handler starts with the asynchronous context of the caller of run', async (t) => {
  const { queue, send } = await createQueue(connect(t), 'lane');
  await Promise.all(range(10).map((n) => send(n)));
  const [storage, seen] = [new AsyncLocalStorage(), []];
  const handler = ({ data }) => {
    seen.push(storage.getStore());
    storage.enterWith(data);
  };
  await storage.run('caller', () => drain(queue, handler));
  assert.deepEqual(seen, Array(10).fill('caller'));
});

test("the program's own signal handler runs too, and stays", async (t) => {
  const { queue, send } = await createQueue(connect(t), 'standard');
  await send(1);
  const own = t.mock.fn();
  process.on('SIGTERM', own);
  t.after(() => process.off('SIGTERM', own));
  const listeners = process.listeners('SIGTERM');
  await queue.work(() => process.kill(process.pid, 'SIGTERM'));
  assert.equal(own.mock.callCount(), 1);
  assert.deepEqual(process.listeners('SIGTERM'), listeners);
});

test('a send at a quota is tried once', async (t) => {
  const atQuota = { status: 429, body: { error: 'at the quota', code: 'limit_reached' } };
  const proxy = await startProxy(t, (request) => (isSend(request) ? atQuota : undefined));
  await assert.rejects(connect(t, { urls: proxy.url }).laneQueue('full').send(1), { code: 'limit_reached' });
  assert.equal(proxy.requests.filter(isSend).length, 1);
});

test('a write fails over from a node that did nothing', async (t) => {
  let refusals = 0;
  const refuseFirst = () => (refusals++ === 0 ? OVERLOADED : undefined);
  const urls = [(await startProxy(t, refuseFirst)).url, (await startProxy(t, refuseFirst)).url];
  assert.equal((await connect(t, { urls }).kv('refused').incr('n', 1, { forever: true })).value, 1);
});

for (const code of ['standby', 'superseded']) {
  test(`a write fails over from a site that does not serve: ${code}`, async (t) => {
    let refusals = 0;
    const refuseFirst = () => (refusals++ === 0 ? { status: 503, body: { error: 'not here', code } } : undefined);
    const sites = [await startProxy(t, refuseFirst), await startProxy(t, refuseFirst)];
    const client = connect(t, { urls: sites.map((site) => site.url) });
    assert.equal((await client.kv('sites').incr(code, 1, { forever: true })).value, 1);
    assert(sites.every((site) => site.requests.length === 1));
  });
}

for (const code of ['EHOSTUNREACH', 'ENETUNREACH', 'ETIMEDOUT', 'no response']) {
  test(`a write fails over from an unreachable node: ${code}`, async (t) => {
    // Loopback addresses are always reachable, so the first connection is a stand-in.
    const unreachable = () => {
      const socket = new net.Socket();
      const error = Object.assign(new Error(code), { code, syscall: 'connect' });
      if (code !== 'no response') setImmediate(() => socket.destroy(error));
      return socket;
    };
    // It responds by itself, so a slow broker cannot use up the short timeout.
    const node = await startProxy(t, () => ({ status: 200, body: { results: [{ applied: true, value: 1 }] } }));
    const client = connect(t, { urls: [node.url, node.url], timeoutMs: 2000 });
    t.mock.method(net, 'connect', unreachable, { times: 1 });
    assert.equal((await client.kv('unreachable').incr(code, 1, { forever: true })).value, 1);
  });
}

test('a read that fails has no unknown outcome', async (t) => {
  const proxy = await startProxy(t, () => ({ status: 502 }));
  await assert.rejects(connect(t, { urls: proxy.url, deliveryTimeoutMs: 1 }).schedules(), UnavailableError);
});

for (const [outage, fault] of Object.entries({ refused: NO_LEADER, lost: 'lose' })) {
  test(`a release that was ${outage} can be repeated`, async (t) => {
    let isDown = false;
    const proxy = await startProxy(t, () => (isDown ? fault : undefined));
    const lock = connect(t, { urls: proxy.url, deliveryTimeoutMs: 1 }).lock(outage);
    const permit = await lock.acquire({ ttlMs: 600_000 });
    isDown = true;
    await assert.rejects(permit.release());
    isDown = false;
    assert.deepEqual([await permit.release(), await permit.release()], [true, false]);
    assert(await lock.acquire({ ttlMs: 1000 }));
  });
}

for (const nodes of [1, 2]) {
  test(`when none of ${nodes} nodes runs, a warning and each error name the addresses and the remedy`, async (t) => {
    const gone = await Promise.all(range(nodes).map(() => startProxy(t)));
    for (const { close } of gone) close();
    const urls = gone.map(({ url }) => url);
    const explains = (text) => [...urls, '`laneway dev`', 'LANEWAY_URL'].every((part) => text.includes(part));
    const warnings = [];
    const options = { urls, deliveryTimeoutMs: 200, logger: { warn: (text) => warnings.push(text) } };
    const queue = connect(t, options).laneQueue('nowhere');
    await until(() => queue.send(0).catch(({ message }) => explains(message)));
    // The later ones wait behind the first request of their lane.
    for (const { reason } of await Promise.allSettled(range(1_001).map((n) => queue.send(n))))
      assert(explains(reason.message), reason.message);
    assert.deepEqual(warnings.splice(0).map(explains), [true]);

    void connect(t, options).messageQueue('nowhere').worker(assert.fail).run();
    await until(() => warnings.length >= nodes);
    assert(explains(warnings[nodes - 1]), warnings.join());
  });
}

test('hold waits, renews and releases', async (t) => {
  const proxy = await startProxy(t);
  const client = connect(t, { urls: proxy.url });
  const lock = client.lock('held');
  const first = await lock.acquire({ ttlMs: 600_000 });
  await assert.rejects(lock.hold(assert.fail, { timeoutMs: 0 }), { code: 'lock_timeout' });
  const work = async (permit) => {
    const { token } = permit;
    await until(() => permit.token > token);
    return 'done';
  };
  const holding = lock.hold(work, { ttlMs: 6000 });
  await until(() => proxy.requests.length >= 4);
  await first.release();
  assert.equal(await holding, 'done');
  await assert.rejects(
    lock.hold(() => Promise.reject(new RangeError()), { timeoutMs: 0 }),
    RangeError,
  );
  await assert.rejects(
    lock.hold(() => client.kv('queen-locks').delete('held#0'), { timeoutMs: 0 }),
    LockLostError,
  );
});

test('put leaves a schedule paused', async (t) => {
  const { queue } = await createQueue(connect(t), 'standard');
  const schedule = connect(t).schedule('paused');
  const put = async (paused) => (await schedule.put(1, { queue: queue.name, cron: '@daily', paused })).paused;
  assert.deepEqual([await put(), await put(true), await put(), await put(false)], [false, true, true, false]);
});

for (const kind of ['lane', 'standard']) {
  test(`${kind}: a worker stops on a cluster below the previous release, once a node is sure of its level`, async (t) => {
    const responses = [
      { status: 503, body: { status: 'settling', featureLevel: 1 } },
      { status: 200, body: { status: 'healthy', featureLevel: 8 } },
    ];
    const proxy = await startProxy(
      t,
      ({ path }) => path === '/health' && (responses[1] ? responses.shift() : responses[0]),
    );
    const { queue } = await createQueue(connect(t, { urls: proxy.url }), kind);
    await assert.rejects(queue.worker(assert.fail, groupFor(queue)).run(), {
      code: 'feature_level_too_low',
      message: /feature level 8, .* needs level 9: .* "laneway ctl cluster finalize"/,
    });
    assert(!proxy.requests.some(({ path }) => /\/(receive|pop)\b/.test(path)));
  });
}

test('a worker runs if its node is not ready, or a proxy hides the level', async (t) => {
  for (const health of [
    { status: 503, body: { status: 'settling', featureLevel: 9 } },
    { status: 403 },
    { status: 404 },
  ]) {
    const proxy = await startProxy(t, ({ path }) => path === '/health' && health);
    const { queue, send } = await createQueue(connect(t, { urls: proxy.url }), 'standard');
    await send(1);
    assert.deepEqual(await contents(queue), [1]);
  }
});

test('a handler with a transaction runs without a broker', async (t) => {
  const proxy = await startProxy(t);
  const client = new Client({ urls: proxy.url });
  const handler = (order) =>
    client
      .transaction()
      .ack(order)
      .send('receipts', order.data, { lane: order.lane })
      .kvIncr('revenue', 'ada', 20, { forever: true })
      .schedule('reminders', 'r', order.data, { delayMs: 1000 })
      .commit();
  const order = testing.testMessage({ total: 20 }, { lane: 'ada' });
  const commits = testing.recordTransactions(client);
  await handler(order);
  const [{ acked, sent, writes, timers }] = commits;
  assert.deepEqual([acked, sent], [[order], [{ queue: 'receipts', lane: 'ada', data: order.data }]]);
  assert.deepEqual([writes[0].delta, timers[0].payload], [20, order.data]);
  testing.recordTransactions(client, { error: new ConditionError('exists', { code: 'kv_precondition' }) });
  await assert.rejects(handler(order), ConditionError);
  assert.deepEqual(proxy.requests, []);
});

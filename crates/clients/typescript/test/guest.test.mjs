// The library in an application's process, and in an outage.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import net from 'node:net';
import { test } from 'node:test';

import { Client, ConditionError, LockLostError, UnavailableError } from 'laneway';
import * as testing from 'laneway/testing';

import { NO_LEADER, connect, createQueue, drain, isSend, range, startProxy, until } from './support.mjs';

/** Responds as a broker before 0.5 does. Without a level, the key may not read it. */
function oldLevel(path, level) {
  if (path === '/health') return { status: 200, body: { status: 'healthy' } };
  if (path === '/api/v1/cluster/features') return level ? { status: 200, body: { level } } : { status: 403 };
}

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

for (const broker of ['new', 'old']) {
  test(`put leaves a schedule paused on the ${broker} broker`, async (t) => {
    let mayRead = true;
    const proxy = await startProxy(t, ({ path, body }) => {
      if (broker === 'old' && path.includes('keepPaused')) return { status: 400 };
      return oldLevel(path, 3) ?? (body || mayRead ? undefined : { status: 403 });
    });
    const { queue } = await createQueue(connect(t), 'standard');
    const schedule = connect(t, { urls: proxy.url }).schedule(broker);
    const put = async (paused) => (await schedule.put(1, { queue: queue.name, cron: '@daily', paused })).paused;
    assert.deepEqual([await put(), await put(true), await put(), await put(false)], [false, true, true, false]);
    mayRead = false;
    assert.deepEqual([await put(true), await put()], [true, broker === 'new']);
  });
}

test('a refusal is final if the cluster has the level, whatever its text says', async (t) => {
  const refusal = { status: 400, body: { error: 'unknown field `burst`, keepPaused' } };
  const unready = (path) => (path === '/health' ? { status: 503, body: { featureLevel: 4 } } : { status: 403 });
  for (const level of [(path) => oldLevel(path, 4), unready]) {
    const proxy = await startProxy(t, ({ path, body }) => (body ? refusal : level(path)));
    const client = connect(t, { urls: proxy.url });
    await assert.rejects(client.laneQueue('q').setRate('g', { count: 1, perSeconds: 1 }), { status: 400 });
    await assert.rejects(client.schedule('s').put(1, { queue: 'q', cron: '@daily' }), { status: 400 });
    assert.equal(proxy.requests.filter(({ body }) => body).length, 2);
  }
});

for (const [status, level] of [
  [400, undefined],
  [409, 3],
]) {
  test(`a cluster that rejects bursts with ${status} takes only rates that need none`, async (t) => {
    const proxy = await startProxy(t, ({ path, body }) =>
      body.includes('burst') ? { status } : oldLevel(path, level),
    );
    const warnings = [];
    const client = connect(t, { urls: proxy.url, logger: { warn: (text) => warnings.push(text) } });
    const { queue: lanes } = await createQueue(client, 'lane');
    const jobs = client.messageQueue(`old${status}`);
    for (const set of [(rate) => lanes.setRate('g', rate), (rate) => jobs.create({ limits: { perKey: { rate } } })]) {
      await set({ count: 5, perSeconds: 1, burst: 5 });
      assert.deepEqual(warnings, []);
      await set({ count: 6, perSeconds: 1 });
      assert.match(warnings.pop(), /allows a burst/);
      for (const burst of [0, 2]) await assert.rejects(set({ count: 7, perSeconds: 1, burst }), { status });
    }
    assert.deepEqual(await lanes.rate('g'), { count: 6, perSeconds: 1 });
    assert.deepEqual((await jobs.info()).limits, { perKey: { rate: { count: 6, per: 1 } } });
  });
}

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

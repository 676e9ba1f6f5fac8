// A send returns while the application's test has fake timers.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import v8 from 'node:v8';
import vm from 'node:vm';

import { inline, redirect, startBroker } from 'laneway/testing';

import { NO_LEADER, connect, createQueue, isSend, range, startProxy, until } from './support.mjs';

const FAKES = {
  'node:test': (t) => t.mock.timers.enable(),
  // It also replaces `queueMicrotask` and the clock, and leaves the module `node:timers` alone.
  'the kind that Jest has': (t) => {
    const handle = { unref: () => handle, refresh: () => handle };
    for (const name of ['setTimeout', 'setInterval', 'setImmediate', 'queueMicrotask'])
      t.mock.method(globalThis, name, () => handle);
    t.mock.method(globalThis, 'clearImmediate', () => {});
    t.mock.method(performance, 'now', () => 0);
  },
};

for (const [name, fake] of Object.entries(FAKES)) {
  test(`inline runs a job under ${name}`, async (t) => {
    fake(t);
    t.after(inline().stop);
    const double = connect(t)
      .messageQueue('inline')
      .job('double', ({ number }) => 2 * number);
    assert.equal(await (await double.send({ number: 21 })).result(), 42);
  });

  test(`a client that has connections sends, retries and closes under ${name}`, async (t) => {
    let failures = 2;
    const proxy = await startProxy(t, (request) => (isSend(request) && failures-- > 0 ? NO_LEADER : undefined));
    const client = connect(t, { urls: proxy.url });
    const queues = [await createQueue(client, 'lane'), await createQueue(client, 'standard')];
    fake(t);
    for (const { send } of [...queues, ...queues]) assert.equal((await send(1)).duplicate, false);
    await client.close();
  });

  test(`a test starts, uses and stops a broker under ${name}`, async (t) => {
    fake(t);
    const broker = await startBroker();
    t.after(() => broker.stop());
    t.after(redirect(broker.url));
    const keys = connect(t).kv('keys');
    await keys.put('key', 1, { ttlMs: 60_000 });
    await broker.advance(61_000);
    // These are more than the client has connections for.
    assert.deepEqual(new Set(await Promise.all(range(130).map(() => keys.get('key')))), new Set([undefined]));
  });
}

test('a test can still drive an inline job and its timeout by advancing the timers', async (t) => {
  t.mock.timers.enable();
  t.after(inline().stop);
  const hang = connect(t)
    .messageQueue('inline')
    .job('hang', () => new Promise(() => {}), { timeoutMs: 60_000, maxAttempts: 1 });
  let error;
  hang.send().catch((thrown) => (error = thrown));
  // The event loop gets no turn.
  for (let step = 0; step < 1_000 && !error; step++) t.mock.timers.tick(await 1_000);
  assert.equal(error?.code, 'handler_timeout');
});

test('a library that was loaded under fake timers retries and leaves a silent node once they are gone', async (t) => {
  const require = createRequire(import.meta.url);
  for (const path in require.cache) if (!path.includes('node_modules')) delete require.cache[path];
  t.mock.timers.enable();
  const { Client } = require('laneway');
  t.mock.timers.reset();
  let failures = 3;
  // A client starts at any node, so the first that gets a send falls silent.
  let silent;
  const fault = (node) => (request) => (node === (isSend(request) ? (silent ??= node) : silent) ? 'hang' : undefined);
  const nodes = await Promise.all(range(2).map((node) => startProxy(t, fault(node))));
  const failing = await startProxy(t, (request) => (isSend(request) && failures-- > 0 ? NO_LEADER : undefined));
  for (const urls of [[failing.url], nodes.map(({ url }) => url)]) {
    const client = new Client({ urls, logger: { warn: () => {} } });
    t.after(() => client.close());
    let isSent = false;
    void client
      .laneQueue('late')
      .send(1)
      .then(() => (isSent = true));
    await until(() => isSent);
  }
  assert(nodes[silent].requests.some(({ path }) => path === '/livez'));
});

test('connections are reused if instrumentation only wraps the timers', async (t) => {
  const proxy = await startProxy(t);
  const { setImmediate } = globalThis;
  t.mock.method(globalThis, 'setImmediate', (...args) => setImmediate(...args));
  await connect(t, { urls: proxy.url }).laneQueue('wrapped').send(1);
  assert.equal(proxy.requests.find(isSend).headers.connection, 'keep-alive');
});

test("a connection's idle timer that fake timers could not clear throws nothing", async (t) => {
  v8.setFlagsFromString('--expose-gc');
  const client = connect(t);
  const { send } = await createQueue(client, 'lane');
  await sleep(0);
  t.mock.timers.enable();
  await send(1);
  await client.close();
  t.mock.timers.reset();
  const thrown = [];
  process.setUncaughtExceptionCaptureCallback((error) => thrown.push(error));
  t.after(() => process.setUncaughtExceptionCaptureCallback(null));
  const collecting = setInterval(vm.runInNewContext('gc'), 500);
  // Timers fire in order, and the idle timer is no longer than this one.
  await sleep(4_000);
  clearInterval(collecting);
  assert.deepEqual(thrown, []);
});

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import dns from 'node:dns';
import { test } from 'node:test';
import { promisify } from 'node:util';

import { connect, createQueue, startProxy, until, url } from './support.mjs';

test("each send returns its own message's id behind a proxy that sends 103 first", async (t) => {
  const proxy = await startProxy(t);
  proxy.server.prependListener('request', (_, response) => response.writeEarlyHints({ link: '</a>; rel=preload' }));
  const { queue, send } = await createQueue(connect(t, { urls: proxy.url }), 'standard');
  for (const data of ['1', '2', '3']) {
    const { id } = await send(Number(data));
    assert.equal((await queue.findMessage(id)).body, data);
  }
});

test("a request's timeout holds while the resolver hangs", { timeout: 60_000 }, async (t) => {
  t.mock.method(dns, 'lookup', () => {});
  // The lookup of a real resolver keeps the process alive too.
  const alive = setInterval(() => {}, 1_000);
  t.after(() => clearInterval(alive));
  const client = connect(t, { urls: url.replace('127.0.0.1', 'localhost'), timeoutMs: 600_000, deliveryTimeoutMs: 1 });
  await assert.rejects(client.call('GET /health', { timeoutMs: 50 }), { code: 'connect', maybeApplied: false });
});

test('a client that is dropped is collected, and its connection closes', async (t) => {
  const proxy = await startProxy(t);
  // undici closes a connection two seconds before the server would.
  proxy.server.prependListener('request', (_, response) => response.setHeader('keep-alive', 'timeout=3'));
  const program = `
    const { setTimeout: sleep } = require('node:timers/promises');
    const sockets = [];
    require('node:diagnostics_channel').subscribe('undici:client:connected', ({ socket }) => sockets.push(socket));
    const use = async () => {
      const queue = new (require('laneway').Client)({ urls: process.argv[1] }).laneQueue('dropped');
      await queue.send(1);
      return new WeakRef(queue.transport);
    };
    use().then(async (transport) => {
      // The timer that watches the nodes stops after ten idle seconds.
      const now = performance.now.bind(performance);
      performance.now = () => now() + 10_000;
      do await sleep(50).then(() => gc());
      while (transport.deref() || sockets.some((socket) => !socket.destroyed));
      console.log(sockets.length > 0);
    });`;
  const flags = ['--expose-gc', '--eval', program, proxy.url];
  assert.equal((await promisify(execFile)(process.execPath, flags, { timeout: 60_000 })).stdout, 'true\n');
});

test("a busy worker's watch gets the time to open its connection", async (t) => {
  const proxy = await startProxy(t);
  proxy.server.prependListener('request', (_, response) => response.setHeader('connection', 'close'));
  t.mock.method(dns, 'lookup', (_, __, found) => setTimeout(found, 150, null, [{ address: '127.0.0.1', family: 4 }]));
  await connect(t).messageQueue('watched').declare('long').send();
  const queue = connect(t, { urls: proxy.url.replace('127.0.0.1', 'localhost') }).messageQueue('watched');
  const seen = (verb) => proxy.requests.some(({ path }) => path.endsWith(verb));
  const ran = new Promise((resolve) =>
    queue.job('long', () => until(() => seen('/watch') || seen('/visibility')).then(resolve)),
  );
  void queue.jobWorker({ concurrency: 1 }).run();
  await ran;
  assert.deepEqual([seen('/watch'), seen('/visibility')], [true, false]);
});

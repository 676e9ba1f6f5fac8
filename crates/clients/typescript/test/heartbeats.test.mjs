// A node shows in the body of a long poll that it is alive.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import http from 'node:http';
import { test } from 'node:test';

import { AuthError } from 'laneway';

import { Exchange } from '../dist/exchange.js';
import { Failover } from '../dist/failover.js';
import { Pool } from '../dist/undici.js';
import { connect, until } from './support.mjs';

async function serve(t, listener) {
  const server = http.createServer(listener).listen(0, '127.0.0.1');
  await once(server, 'listening');
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

for (const addresses of [1, 2]) {
  test(`with ${addresses} address(es), a poll is probed only when its heartbeats stop`, async (t) => {
    let [now, ticks, probes] = [0, 0, 0];
    const probe = () => (probes++, new Promise(() => {}));
    const endpoint = { probe, startProbe: () => ({ response: probe() }), dropUnusedConnects() {} };
    const failover = new Failover(Array(addresses).fill(endpoint));
    const exchange = {
      get heardAt() {
        ticks++;
        return 5_000;
      },
    };
    t.after(() => failover.stop());
    const mocked = t.mock.method(performance, 'now', () => now);
    now = 6_400;
    failover.watch(0, { exchange, startedAt: 0, waitMs: 10_000, canMove: true });
    await until(() => ticks > 2);
    assert.equal(probes, 0);
    now = 6_500;
    await until(() => probes > 0);
    mocked.mock.restore();
  });
}

test('an exchange notes each heartbeat, and takes the status that follows them', async (t) => {
  let response;
  const pool = new Pool(await serve(t, (_, outgoing) => (response = outgoing).write(' ')));
  t.after(() => pool.destroy());
  const exchange = new Exchange(pool, { method: 'GET', path: '/' });
  await until(() => exchange.heardAt > 0);
  response.end(' 503 no-quorum\n{}');
  const { status, asksToAvoid, text } = await exchange.response;
  assert.deepEqual([status, asksToAvoid, text], [503, true, '{}']);
});

test('a worker asks for heartbeats, survives a body that is cut short, and gets an error after them', async (t) => {
  const bodies = ['  ', '  200\n{"messages":[]}', '  403\n{"error":{"code":"forbidden","message":"revoked"}}'];
  const urls = await serve(t, ({ headers }, outgoing) =>
    outgoing.end(headers['x-laneway-heartbeat'] === '1' ? bodies.shift() : '{"messages":[]}'),
  );
  const queue = connect(t, { urls }).messageQueue('q');
  await assert.rejects(queue.worker(() => {}).run(), AuthError);
  assert.deepEqual(bodies, []);
});

// The choice of a node. Each node is a proxy, and no request may end by its timeout.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { describe, test } from 'node:test';
import timers from 'node:timers/promises';
import { promisify } from 'node:util';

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
  url,
} from './support.mjs';

const AVOID = { status: 200, body: {}, headers: { 'x-laneway-avoid': 'no_quorum' } };
const FULL = { code: 'storage_full', message: 'full' };
const PROBE_TIMEOUT_MS = 2_000;
const isProbe = ({ path }) => path === '/livez';
const isReceive = ({ path }) => /\/receive$|\/pop\//.test(path);
const isPoll = ({ path, body }) => path.includes('wait=true') || body.includes('"waitTime":10');
const probes = (node) => node.requests.filter(isProbe).length;

/** Two nodes, each with a `fault` that a test can set. The client uses the first. */
async function cluster(t) {
  const nodes = [];
  for (const n of range(2)) {
    const respond = (request) => nodes[n].fault?.(request) ?? (isProbe(request) ? { status: 200 } : undefined);
    nodes.push(await startProxy(t, respond));
  }
  const random = t.mock.method(Math, 'random', () => 0);
  const client = connect(t, { urls: nodes.map((node) => node.url), timeoutMs: 600_000 });
  random.mock.restore();
  return { client, first: nodes[0], second: nodes[1] };
}

describe('failover', { concurrency: true }, () => {
  test('a send leaves a silent node under the same key, and returns only after a probe', async (t) => {
    const { client, first, second } = await cluster(t);
    const { send } = await createQueue(client, 'standard');
    first.fault = () => 'hang';
    for (const n of range(5)) await send(n);
    const [left, repeated] = [first, second].map(({ requests }) => requests.filter(isSend));
    assert.deepEqual([left.length, repeated.length], [1, 5]);
    assert.equal(left[0].headers['idempotency-key'], repeated[0].headers['idempotency-key']);
    assert.equal(left[0].headers['x-laneway-fail-fast'], '1');
    const before = first.requests.length;
    [first.fault, second.fault] = [undefined, () => NO_LEADER];
    await send(5);
    assert(isProbe(first.requests[before]));
  });

  test("a retry keeps its key's slot at another node, and is stored once", async (t) => {
    const { client, first, second } = await cluster(t);
    const { queue, send } = await createQueue(client, 'standard');
    await send(0);
    first.fault = () => 'lose';
    await send(1);
    const [left, repeated] = [first, second].map(({ requests }) => requests.findLast(isSend).headers);
    assert.match(left['idempotency-key'], /^laneway-slot-/);
    assert.equal(left['idempotency-key'], repeated['idempotency-key']);
    assert.equal((await queue.info()).approximate.visible, 2);
  });

  for (const [name, own, other] of [
    ['asks to be avoided', AVOID, undefined],
    ['is silent, also for an unhealthy one', 'hang', AVOID],
  ]) {
    test(`a read leaves a node that ${name}`, async (t) => {
      const { client, first, second } = await cluster(t);
      first.fault = (request) => (isProbe(request) ? own : 'hang');
      second.fault = (request) => (isProbe(request) ? other : undefined);
      assert.deepEqual((await client.call('GET /v1/topics', { timeoutMs: 600_000 })).topics, []);
    });
  }

  test('the avoid header of a success moves the next call', async (t) => {
    const { client, first } = await cluster(t);
    first.fault = () => AVOID;
    assert.deepEqual(await client.call('GET /v1/topics'), {});
    assert.deepEqual((await client.call('GET /v1/topics')).topics, []);
  });

  test('a write that is not safe to repeat outlasts a pause of its node', async (t) => {
    const { client, first, second } = await cluster(t);
    first.fault = () => until(() => !first.fault);
    const count = client.kv('paused').incr('n', 1, { forever: true });
    const commit = client.transaction().send('paused', 1, { dedupId: 'own' }).commit();
    await until(() => first.requests.length - probes(first) === 2);
    await client.topics();
    first.fault = undefined;
    await commit;
    assert.equal((await count).value, 1);
    assert.equal(second.requests.length - probes(second), 1);
  });

  for (const full of [
    { status: 507, body: { error: FULL } },
    { status: 201, body: { messages: [{ error: FULL }] } },
  ]) {
    test(`a full disk with status ${full.status} fails a send only if it persists`, async (t) => {
      const { client, first, second } = await cluster(t);
      const { queue, send } = await createQueue(client, 'standard');
      first.fault = (request) => (isSend(request) ? full : undefined);
      await send(1);
      second.fault = first.fault;
      await assert.rejects(send(2), { code: 'storage_full', retryable: true });
      const alone = await startProxy(t, first.fault);
      await assert.rejects(connect(t, { urls: alone.url }).messageQueue(queue.name).send(3), { code: 'storage_full' });
      assert.equal(alone.requests.length, 1);
      assert.deepEqual(await contents(queue), [1]);
    });
  }

  for (const kind of ['lane', 'fifo', 'standard']) {
    test(`${kind}: a stop returns what its aborted poll has leased, without using an attempt`, async (t) => {
      const { queue, send } = await createQueue(connect(t), kind, 1);
      const faults = ['lose'];
      const proxy = await startProxy(t, (request) => {
        if (request.headers['x-laneway-lost-receives']) return faults.shift();
        return isPoll(request) ? 'withhold' : undefined;
      });
      const proxied = connect(t, { urls: proxy.url })[kind === 'lane' ? 'laneQueue' : 'messageQueue'](queue.name);
      const worker = proxied.worker(assert.fail, { ...groupFor(queue), leaseSeconds: 600 });
      const running = worker.run();
      await until(() => proxy.requests.some(isPoll));
      await send('a', 'a');
      await until(() => proxy.requests.some(({ isWithheld }) => isWithheld));
      // The reports lease these.
      await Promise.all([send('b', 'b'), send('c', 'c')]);
      worker.stop();
      await running;
      assert.deepEqual(faults, []);
      assert.deepEqual((await contents(queue)).sort(), ['a', 'b', 'c']);
    });
  }

  for (const kind of ['lane', 'standard']) {
    test(`${kind}: a long poll moves, and is reported as lost until a receive succeeds`, async (t) => {
      const { client, first, second } = await cluster(t);
      const { queue } = await createQueue(client, kind);
      first.fault = () => (first.requests.some(isPoll) ? 'hang' : undefined);
      void queue.worker(assert.fail, groupFor(queue)).run();
      await until(() => second.requests.some(isPoll));
      const id = first.requests.find(isPoll).headers['x-laneway-receive-id'];
      assert.match(id, /^[\da-f]{32}$/);
      assert.deepEqual(
        second.requests.filter(isReceive).map(({ headers }) => headers['x-laneway-lost-receives']),
        [id, undefined],
      );
    });

    test(`${kind}: the message of a lost receive comes again, long before its lease ends`, async (t) => {
      let receives = 0;
      const proxy = await startProxy(t, (request) => (isReceive(request) && receives++ === 0 ? 'lose' : undefined));
      const { queue, send } = await createQueue(connect(t, { urls: proxy.url }), kind, 1);
      await send('lost');
      // From its first response on, the client knows that there is no other node.
      proxy.requests.length = 0;
      const seen = [];
      await drain(queue, ({ data }) => seen.push(data), { leaseSeconds: 600 });
      assert.deepEqual(seen, ['lost']);
      assert.equal(probes(proxy), 0);
    });
  }

  test('an idle connection is closed, whatever the balancer promises', async (t) => {
    const headers = { connection: 'keep-alive', 'keep-alive': 'timeout=600' };
    const proxy = await startProxy(t, () => ({ status: 200, body: {}, headers }));
    proxy.server.keepAliveTimeout = 0;
    await connect(t, { urls: proxy.url }).call('GET /v1/topics');
    await until(() => proxy.connections.open === 0);
  });

  test('a probe keeps no process alive', async (t) => {
    const silent = await startProxy(t, () => 'hang');
    const program = `
      Math.random = () => 0;
      new (require('laneway').Client)({ urls: '${silent.url},${url}' }).topics().then(() =>
        setImmediate(() => console.log(process.getActiveResourcesInfo().join())));`;
    const { stdout } = await promisify(execFile)(process.execPath, ['-e', program]);
    assert(probes(silent) > 0);
    assert.doesNotMatch(stdout, /TCP|Timeout/);
  });
});

/** No probe is late or times out, however busy the machine is. `until` keeps the timer that it imported. */
function stopProbeDeadlines(t) {
  const { setTimeout } = globalThis;
  t.mock.method(timers, 'setTimeout', () => new Promise(() => {}));
  t.mock.method(globalThis, 'setTimeout', (callback, ms, ...rest) =>
    setTimeout(ms === PROBE_TIMEOUT_MS ? () => {} : callback, ms, ...rest),
  );
}

// These run alone, because they replace the timers of the whole process.
for (const [name, probed] of [
  ['slow', undefined],
  ['unhealthy', AVOID],
]) {
  test(`nothing is repeated if the whole cluster is ${name}`, async (t) => {
    const { client, first, second } = await cluster(t);
    stopProbeDeadlines(t);
    first.fault = second.fault = (request) => (isProbe(request) ? probed : until(() => probes(first) >= 4));
    const startedAt = performance.now();
    await Promise.all(range(20).map(() => client.topics()));
    assert(probes(first) <= (performance.now() - startedAt) / 250);
    assert.equal(first.requests.length - probes(first), 20);
    assert(second.requests.every(isProbe));
  });
}

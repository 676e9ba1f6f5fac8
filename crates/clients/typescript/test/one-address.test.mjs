// A client whose only address is that of a proxy.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import dns from 'node:dns';
import { once } from 'node:events';
import { appendFileSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import http from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';

import { OneAddress } from '../dist/one-address.js';
import { connect, isSend, startProxy, until } from './support.mjs';

const isProbe = ({ path }) => path === '/livez';

test('a late send is repeated only while a node is silent', async (t) => {
  let cluster = '1';
  const proxy = await startProxy(t, (request) => {
    if (isProbe(request)) return { status: 200, body: {}, headers: { 'x-laneway-cluster': cluster } };
    return cluster === '1' ? 'hang' : undefined;
  });
  const sent = connect(t, { urls: proxy.url, timeoutMs: 300_000 }).laneQueue('late').send(1);
  await until(() => proxy.requests.filter(isProbe).length >= 3);
  assert.equal(proxy.requests.filter(isSend).length, 1);
  cluster = 'silent-node';
  await sent;
});

/** Tells, on a virtual clock, whether a request is repeated before its response while a node is absent. */
function absentNode(t, probesMax = Infinity) {
  let now = 0;
  let probes = 0;
  t.mock.method(performance, 'now', () => now);
  const requests = new Set();
  const report = Promise.resolve({ status: 200, cluster: 'absent-node' });
  const startProbe = () => ({ response: probes++ < probesMax ? report : new Promise(() => {}) });
  const address = new OneAddress({ isCluster: true, startProbe, resolver: { demote() {} } }, requests);
  return async (body, ms, waitMs = 0) => {
    const exchange = { abandon: () => requests.clear() };
    const request = { exchange, request: { path: '/', body }, startedAt: now, waitMs, canMove: true };
    requests.add(request);
    const before = probes;
    for (const end = now + ms; now < end && requests.size > 0;) {
      address.tick((now = waitMs > 0 ? end : Math.min(now + 10, end)));
      if (probes > before) await nextTurn().then(nextTurn);
    }
    if (!requests.delete(request)) return true;
    assert(waitMs > 0 || probes === before, 'a probe came before the request was late');
    address.onResponse(request);
    return false;
  };
}

test('nine attempts at a frozen node take under three seconds', async (t) => {
  const moves = absentNode(t);
  for (let body = 0; body < 20; body++) {
    const startedAt = performance.now();
    for (let attempts = 0; attempts < 9; attempts++) assert(await moves(`${body}`, 10_000));
    assert(performance.now() - startedAt < 2_600);
    for (let sends = 0; sends < 5; sends++) assert(!(await moves(`${body}`, 10)));
  }
});

test('a repeat does not wait for its probe after a report', async (t) => {
  const moves = absentNode(t, 1);
  for (const ms of [500, 250, 250, 250]) assert(await moves('', ms));
});

test('a slow request ends, and the next is not repeated', async (t) => {
  const moves = absentNode(t);
  for (let repeats = 0; repeats < 13; repeats++)
    assert((await moves('slow', 5_000)) && (await moves('quick', 750)) && !(await moves('quick', 0)));
  for (const body of ['slow', 'next']) assert(!(await moves(body, 5_000)) && !(await moves('quick', 0)));
});

test('a slow cluster gets two repeats for each response', async (t) => {
  const moves = absentNode(t);
  let repeats = 0;
  for (let body = 0; body < 100; body++) {
    // A write takes 2 s, however often it is repeated meanwhile.
    const end = performance.now() + 2_000;
    while (await moves(`${body}`, end - performance.now())) repeats++;
  }
  assert(repeats < 250, `${repeats}`);
});

test('a first job creates its queue and keeps its key after a lost response', async (t) => {
  const proxy = await startProxy(t, (request) => request === proxy.requests.find(isSend) && 'lose');
  await connect(t, { urls: proxy.url }).messageQueue('first-job').declare('job').send();
  assert.equal(new Set(proxy.requests.filter(isSend).map(({ headers }) => headers['idempotency-key'])).size, 1);
});

test('an absent node moves long polls only after one has hung', async (t) => {
  const moves = absentNode(t);
  const moved = [];
  for (const seconds of [20, 21, 1, 20, 20]) moved.push(await moves('', seconds * 1000, 20_000));
  assert.deepEqual(moved, [false, true, true, true, false]);
});

test('a node that cannot serve loses its connection', async (t) => {
  for (const refusal of [
    { status: 503, body: { error: 'fenced', code: 'superseded' } },
    { status: 507, body: { error: 'full', code: 'storage_full' }, headers: { 'x-laneway-cluster': '1' } },
    { status: 503, body: { error: 'cut off', code: 'no_leader' }, headers: { 'x-laneway-avoid': 'no-quorum' } },
    { status: 503, body: 'no backend' },
  ]) {
    let connections = 0;
    const proxy = await startProxy(t, () => (connections === 1 ? refusal : undefined));
    proxy.server.on('connection', () => connections++);
    await connect(t, { urls: proxy.url }).laneQueue('moved').send(1);
  }
});

// Only Linux has further loopback addresses by default.
test('the first address of a name is used until it fails', { skip: process.platform !== 'linux' }, async (t) => {
  const { lookup } = dns;
  const addresses = ['127.0.0.2', '127.0.0.1'].map((address) => ({ address, family: 4 }));
  t.mock.method(dns, 'lookup', (name, ...rest) =>
    name === 'localhost' ? setImmediate(rest[1], null, addresses) : lookup(name, ...rest),
  );
  const report = { status: 200, body: {}, headers: { 'x-laneway-cluster': 'silent-node' } };
  const withdraw = (response) =>
    response
      .writeHead(503, { 'x-laneway-avoid': 'no-quorum', connection: 'close' })
      .end('{"error":"","code":"no_leader"}');
  for (const fault of [() => {}, withdraw]) {
    const second = await startProxy(t, (request) => isProbe(request) && report);
    const { port } = second.server.address();
    let respond = (response) =>
      response.writeHead(200, { 'x-laneway-cluster': '1', connection: 'close' }).end('{"name":"first"}');
    const first = http.createServer((_, response) => respond(response));
    await once(first.listen(port, '127.0.0.2'), 'listening');
    t.after(() => first.close().closeAllConnections());
    const client = connect(t, { urls: `localhost:${port}`, timeoutMs: 300_000 });
    for (let calls = 0; calls < 2; calls++) assert.equal((await client.messageQueue('q').info()).name, 'first');
    respond = fault;
    await client.laneQueue('named').send(1);
    assert(second.requests.some(isSend));
  }
});

test('only a 404 of the broker is final', async (t) => {
  const pages = ['page not found', { error: 'Not Found' }, { error: { code: 404 } }];
  const proxy = await startProxy(t, () => pages.length > 0 && { status: 404, body: pages.pop() });
  const client = connect(t, { urls: proxy.url });
  assert.equal((await client.kv('reload').incr('sum', 1, { forever: true })).value, 1);
  await assert.rejects(client.messageQueue('missing').send(1), { code: 'queue_not_found' });
});

test('a proxy that replaces 404s lets queues be created, and can reload', async (t) => {
  let pages = 0;
  const revive = (key, value) => (key === '' && value.error ? 'a page' : value);
  const proxy = await startProxy(t, () => (pages-- > 0 ? { status: 404, body: 'a page' } : { revive }));
  const client = connect(t, { urls: proxy.url });
  const queue = client.messageQueue('replaced');
  await assert.rejects(queue.info(), { code: 'http_404' });
  await queue.create();
  await client.messageQueue('replaced-jobs').declare('job').send();
  for (pages of [1, 2, 3, 4]) assert.equal((await queue.info()).name, 'replaced');
});

test('waits end behind a proxy that ends every long poll', async (t) => {
  const isLong = ({ path, body }) => /(waitTime=|"waitMs":)[1-9]/.test(path + body);
  const proxy = await startProxy(t, (request) => isLong(request) && { status: 504, body: 'timeout' });
  const client = connect(t, { urls: proxy.url });
  const changes = client.kv('cut').wait({ k: 0 });
  await until(() => proxy.requests.filter(isLong).length >= 2);
  await client.kv('cut').put('k', 7, { forever: true });
  assert.equal((await changes).get('k').value, 7);

  const handle = await client
    .messageQueue('cut')
    .job('never', () => 1)
    .send();
  await handle.cancel();
  await assert.rejects(handle.result(), { state: 'cancelled' });
});

test('the CA file is read again', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'laneway-ca-'));
  t.after(() => rmSync(folder, { recursive: true }));
  for (const name of ['old', 'new'])
    execFileSync(process.env.LANEWAY_BINARY || 'laneway', ['init', join(folder, name)], { stdio: 'pipe' });
  const read = (name) => readFileSync(join(folder, 'new', name));
  const proxy = await startProxy(t, undefined, { cert: read('node-1/tls.crt'), key: read('node-1/tls.key') });
  const caFile = join(folder, 'old/ca.crt');
  const queue = connect(t, { urls: proxy.url, caFile }).laneQueue('rotated');
  await assert.rejects(queue.send(1), { code: 'certificate' });
  appendFileSync(caFile, read('ca.crt'));
  await queue.send(1);
});

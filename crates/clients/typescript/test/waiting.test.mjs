// Waiting for many results at once.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { connect, range, startProxy, until } from './support.mjs';

const WAITS = 250;
/** The long polls, the other reads, and some for sends and the worker. */
const CONNECTIONS_MAX = 128 + 32 + 40;

test('many waits use a bounded number of connections, and hold up nothing else', async (t) => {
  const proxy = await startProxy(t);
  const client = connect(t, { urls: proxy.url });
  const [queue, other] = [client.messageQueue('waited'), client.messageQueue('other')];
  const echo = queue.job('echo', ({ n }) => n);
  const handles = await Promise.all(range(WAITS).map((n) => echo.send({ n })));
  const results = Promise.all(handles.map((handle) => handle.result()));
  await until(() => proxy.requests.filter(({ path }) => path.startsWith('/v1/jobs/')).length >= WAITS);

  // This job is sent, renewed, acknowledged and read while all long polls are taken.
  const isRenewed = () => proxy.requests.some(({ path }) => path.endsWith('/visibility'));
  const late = await other.job('late', (_, job) => until(isRenewed).then(() => job.attempt)).send();
  await assert.rejects(late.result({ timeoutMs: 0 }), { code: 'wait_timeout' });
  void other.jobWorker({ leaseSeconds: 6 }).run();
  assert.equal(await late.result(), 1);

  void queue.jobWorker({ concurrency: 100 }).run();
  assert.deepEqual(await results, range(WAITS));
  assert.deepEqual(await Promise.all(handles.map((handle) => handle.result({ timeoutMs: 0 }))), range(WAITS));
  assert.equal((await Promise.all(handles.map((handle) => handle.status()))).length, WAITS);
  assert(proxy.connections.peak <= CONNECTIONS_MAX, `${proxy.connections.peak} connections`);
  await client.close();
});

test('closing the client ends every wait', async (t) => {
  const proxy = await startProxy(t, () => 'hang');
  const client = connect(t, { urls: proxy.url });
  const waits = Promise.allSettled(range(WAITS).map((n) => client.job(`${n}`).result()));
  await until(() => proxy.requests.length >= 128 + 32);
  await client.close();
  assert.deepEqual(new Set((await waits).map(({ reason }) => reason.code)), new Set(['closed']));
});

test('other calls have a bound too, which holds up no send or renewal of a lock', async (t) => {
  let isOpen = false;
  const isRead = ({ path }) => path === '/api/v1/kv';
  const proxy = await startProxy(t, (request) => (isRead(request) ? until(() => isOpen) : undefined));
  const client = connect(t, { urls: proxy.url, timeoutMs: 60_000 });
  const permit = await client.lock('busy').acquire({ ttlMs: 600_000 });
  const reads = Promise.all(range(WAITS).map((n) => client.kv('busy').get(`${n}`)));
  await until(() => proxy.requests.filter(isRead).length >= 128);
  await Promise.all([permit.renew(), client.laneQueue('busy').send(1), client.call('GET /v1/queues')]);
  assert.equal(proxy.requests.filter(isRead).length, 128);
  isOpen = true;
  assert.equal((await reads).length, WAITS);
});

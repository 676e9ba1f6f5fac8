import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { inspect } from 'node:util';

import { trace } from '@opentelemetry/api';
import { NodeTracerProvider } from '@opentelemetry/sdk-trace-node';
import { Client, InvalidRequestError, RetryAfter, SignatureError, verifyWebhook } from 'laneway';
import { startBroker } from 'laneway/testing';

import { connect, createQueue, drain, isSend, startProxy, until, url } from './support.mjs';

test('CommonJS and ES modules get the same classes', () => {
  assert.equal(createRequire(import.meta.url)('laneway').RetryAfter, RetryAfter);
});

test('the environment names the nodes and the token, which is neither printed nor redirected', async (t) => {
  const elsewhere = await startProxy(t);
  const proxy = await startProxy(t, () => ({ status: 307, headers: { location: elsewhere.url } }));
  Object.assign(process.env, {
    LANEWAY_URL: ` ${proxy.url.replace('http://', '')}/base/, `,
    LANEWAY_TOKEN: 'secret\n',
  });
  const client = connect(t, { urls: undefined });
  delete process.env.LANEWAY_URL;
  delete process.env.LANEWAY_TOKEN;
  const error = await client
    .laneQueue('a')
    .send(1)
    .catch((thrown) => thrown);
  assert.equal(error.code, 'redirect');
  assert.deepEqual(
    proxy.requests.map(({ path, headers }) => [path, headers.authorization]),
    [['/base/api/v1/push', 'Bearer secret']],
  );
  assert.deepEqual(elsewhere.requests, []);
  assert.doesNotMatch(
    inspect([client, client.laneQueue('a'), error], { depth: null, showHidden: true, getters: true }),
    /secret/,
  );
});

test('bad options are rejected without quoting a secret', (t) => {
  const options = [
    { urls: 'http://me:secret@host' },
    { urls: 'ftp://host' },
    { urls: [] },
    { token: 'a secret' },
    { timeoutMs: NaN },
    { caFile: 'package.json' },
  ];
  for (const bad of options) {
    assert.throws(
      () => new Client({ urls: url, ...bad }),
      (error) => error instanceof InvalidRequestError && !inspect(error).includes('secret'),
    );
  }
  const client = connect(t);
  assert.throws(() => client.laneQueue(''), InvalidRequestError);
  for (const bad of [{ concurrency: 0 }, { leaseSeconds: 30_000 }, { group: undefined }, { start: 'latest' }]) {
    assert.throws(() => client.laneQueue('a').worker(() => {}, { group: 'g', ...bad }), InvalidRequestError);
  }
  assert.throws(() => new RetryAfter(-1), InvalidRequestError);
});

test('a private CA is trusted only if it is given', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'laneway-ca-'));
  t.after(() => rmSync(folder, { recursive: true }));
  execFileSync(process.env.LANEWAY_BINARY || 'laneway', ['init', join(folder, 'c'), '--nodes', '1'], { stdio: 'pipe' });
  const [cert, key] = ['tls.crt', 'tls.key'].map((name) => readFileSync(join(folder, 'c/node-1', name)));
  const proxy = await startProxy(t, undefined, { cert, key });
  const caFile = join(folder, 'c/ca.crt');
  await assert.rejects(connect(t, { urls: proxy.url }).laneQueue('tls').send(1), { code: 'certificate' });
  await connect(t, { urls: proxy.url.replace('https://', ''), caFile })
    .laneQueue('tls')
    .send(1);
  assert.equal(proxy.requests.length, 1);
  assert.throws(() => new Client({ urls: url, caFile }), /needs an https/);
  const marked = `\ufeff${readFileSync(caFile)}`;
  for (const encoding of ['utf8', 'utf16le']) {
    writeFileSync(caFile, marked, encoding);
    await connect(t, { urls: proxy.url, caFile }).laneQueue('tls').send(1);
  }
});

test('create can be repeated, and changes only the given settings', async (t) => {
  const client = connect(t);
  const settings = { deadLetterQueue: 'jobs-dead', maxReceives: 2, retryDelayMs: 1000, retentionMs: 60_000 };
  await client.messageQueue('jobs').create(settings);
  await client.messageQueue('jobs').create(settings);
  await client.messageQueue('jobs').create({ deadLetterQueue: 'jobs-dead', maxReceives: 3 });
  const { redrive, retention } = await client.messageQueue('jobs').info();
  assert.deepEqual([redrive.maxReceiveCount, retention], [3, 60]);
  await assert.rejects(client.messageQueue('jobs').create({ fifo: true }), { code: 'queue_exists' });
  await assert.rejects(client.laneQueue('a/b c').create({ leaseExpiryLimit: NaN }), InvalidRequestError);
  await client.laneQueue('a/b c').create({ retryLimit: 7, retryDelayMs: 500 });
  await client.laneQueue('a/b c').create({ completedRetentionMs: 60_000, leaseExpiryLimit: 2, onExhausted: 'park' });
  const read = async (path) => (await fetch(`${url}/api/v1/resources/queues/a%2Fb%20c${path}`)).json();
  const { options } = await read('');
  assert.deepEqual([options.retryLimit, options.retentionEnabled, options.completedRetentionSeconds], [7, true, 60]);
  const { retryBackoffMs, leaseExpiryLimit, onExhausted } = await read('/controls');
  assert.deepEqual([retryBackoffMs, leaseExpiryLimit, onExhausted], [500, 2, 'park']);
  await client.messageQueue('parks').create({ fifo: true, deadLetterQueue: 'parks-dead', onExhausted: 'park' });
  assert.equal((await client.messageQueue('parks').info()).onExhausted, 'park');
});

test('create keeps maxReceives and fifo unless they are given', async (t) => {
  const client = connect(t);
  const queue = client.messageQueue('kept');
  await queue.create({ fifo: true, deadLetterQueue: 'kept-dead', maxReceives: 50 });
  await queue.create({ deadLetterQueue: 'kept-dead' });
  const { type, redrive } = await queue.info();
  assert.deepEqual([type, redrive.maxReceiveCount], ['fifo', 50]);
  await assert.rejects(queue.create({ fifo: false }), /"kept" exists with fifo: true/);
  await assert.rejects(
    client.messageQueue('other').create({ deadLetterQueue: 'kept-dead' }),
    /"kept-dead" exists with fifo/,
  );
});

test('unknown and misplaced options are rejected', async (t) => {
  const client = connect(t);
  const [lanes, jobs] = [client.laneQueue('options'), client.messageQueue('options')];
  for (const [call, message] of [
    [() => new Client(url), /needs an object/],
    [() => new Client({ url }), /no option 'url'.*urls/],
    [() => lanes.send(1, { group: 'a' }), /no option 'group'/],
    [() => lanes.send(1, 'a'), /needs an object/],
    [() => jobs.send(1, { lane: 'a' }), /no option 'lane'/],
    [() => lanes.create({ fifo: true }), /no option 'fifo'/],
    [() => jobs.create({ retryLimit: 1 }), /no option 'retryLimit'/],
    [() => lanes.worker(() => {}, { group: 'g', concurency: 2 }), /no option 'concurency'/],
    [() => jobs.worker(() => {}, { group: 'g' }), /no option 'group'/],
    [() => jobs.worker(async function* () {}), /generator/],
    [() => lanes.replay({ onlyFailedGroup: true }), /must be text/],
    [() => lanes.replay(undefined, { group: 'g' }), /no option 'group'/],
    [() => client.transaction().send(lanes, 1, { group: 'a' }), /no option 'group'/],
    [() => client.transaction().send(client.topic('t'), 1), /only to a lane queue/],
    [() => startBroker({ path: 'laneway' }), /no option 'path'/],
  ]) {
    await assert.rejects(async () => call(), { constructor: InvalidRequestError, message });
  }
});

test('the error for a missing queue names it', async (t) => {
  const client = connect(t);
  const [lanes, jobs] = [client.laneQueue('absent'), client.messageQueue('absent')];
  for (const call of [() => jobs.send(1), () => jobs.worker(() => {}).run(), () => lanes.info()]) {
    await assert.rejects(call, { name: 'NotFoundError', message: /"absent"/ });
  }
});

test('a hung node is left within a short delivery timeout', async (t) => {
  for (const call of [
    (client) => client.laneQueue('hung').send(1),
    (client) => client.transaction().send('hung', 1).commit(),
    (client) => client.laneQueue('hung').info(),
  ]) {
    let requests = 0;
    const hangOnce = ({ path }) => (!path.startsWith('/v1/routing') && requests++ === 0 ? 'hang' : undefined);
    const urls = [(await startProxy(t, hangOnce)).url, (await startProxy(t, hangOnce)).url];
    await call(connect(t, { urls, deliveryTimeoutMs: 9_000 }));
    assert(requests > 1);
  }
});

test("a handler runs in its sender's trace", async (t) => {
  new NodeTracerProvider().register();
  const proxy = await startProxy(t);
  const client = connect(t, { urls: proxy.url });
  const traced = (send) =>
    trace
      .getTracer('test')
      .startActiveSpan('send', (span) => send(span.spanContext().traceId).then(() => span.spanContext().traceId));

  const jobs = await createQueue(client, 'standard');
  await Promise.all([traced(jobs.send), traced(jobs.send), jobs.send('none')]);
  const pairs = [];
  await drain(jobs.queue, ({ data }) => pairs.push([data, trace.getActiveSpan()?.spanContext().traceId ?? 'none']));
  assert.equal(pairs.length, 3);
  for (const [sent, seen] of pairs) assert.equal(seen, sent);

  // A lane takes the context from the request, so different traces cannot share one.
  const lanes = await createQueue(client, 'lane');
  const ids = await Promise.all([traced(lanes.send), traced(lanes.send)]);
  assert.deepEqual(
    proxy.requests
      .filter(isSend)
      .slice(-2)
      .map(({ headers }) => headers.traceparent.split('-')[1]),
    ids,
  );
});

test("verifyWebhook accepts the broker's signature and nothing else", async (t) => {
  const receiver = await startProxy(t, () => ({ status: 200 }));
  const { queue, send } = await createQueue(connect(t), 'standard');
  const secret = 'a-secret-of-sufficient-length';
  await fetch(`${url}/v1/queues/${queue.name}/subscriptions`, {
    method: 'POST',
    body: JSON.stringify({ url: receiver.url, secret }),
  });
  await send('é');
  await until(() => receiver.requests.length > 0);
  const {
    headers: { 'laneway-signature': header },
    body,
  } = receiver.requests[0];
  verifyWebhook(secret, header, body);
  verifyWebhook(secret, header, Buffer.from(body));
  for (const bad of [
    ['other', header, body],
    [secret, header, '"e"'],
    [secret, undefined, body],
    [secret, header, body, -1],
  ]) {
    assert.throws(() => verifyWebhook(...bad), SignatureError);
  }
});

test('call reaches any route, and does not repeat a write whose outcome is unknown', async (t) => {
  const proxy = await startProxy(t, ({ path }) => (path.endsWith('/purge') ? 'lose' : undefined));
  const client = connect(t, { urls: proxy.url });
  const { id } = await client.call('POST /v1/queues', { body: { name: 'called', delay: 7 } });
  assert.equal((await client.call('GET /v1/queues/{id}', { path: { id: 'name:called' } })).delay, 7);
  await assert.rejects(client.call('GET /v1/queues', { query: { limit: 0 } }), { status: 400 });
  assert.match(await client.call('GET /metrics/prometheus'), /^# TYPE /m);
  await assert.rejects(client.call('DELETE /v1/queues/{id}', { path: { id: '' } }), { code: 'invalid_argument' });
  await assert.rejects(client.call('POST /v1/queues/{id}/purge', { path: { id } }), { code: 'outcome_unknown' });
  assert.equal(await client.call('DELETE /v1/queues/{id}', { path: { id } }), undefined);
});

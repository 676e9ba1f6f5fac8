import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { test } from 'node:test';

import { DeadLetter } from 'laneway';

import { connect, createQueue, drain, range, startProxy, until } from './support.mjs';

class Declined extends Error {}

function render({ attempt }) {
  if (attempt === 1) throw new TypeError('template');
  throw new Declined(`\ud800${'x'.repeat(100_000)}`, { cause: new Error('the cause') });
}

async function deadLetterOf(client, kind, attempts) {
  const { queue, send } = await createQueue(client, kind, attempts);
  await send(1);
  await drain(queue, render);
  await until(async () => (await queue.deadLetters()).length > 0);
  return (await queue.deadLetters())[0];
}

for (const kind of ['lane', 'fifo', 'standard']) {
  test(`${kind}: a dead letter has each failure and the last stack`, async (t) => {
    const [first, last] = (await deadLetterOf(connect(t), kind, 2)).failures;
    assert.deepEqual([first.attempt, first.errorClass, first.stack], [1, 'TypeError', undefined]);
    assert.match(first.error, /template/);
    assert.deepEqual([last.attempt, last.errorClass, last.expired], [2, 'Declined', false]);
    assert.match(last.stack, /the cause[^]*render/);
    assert(first.at <= last.at && Buffer.byteLength(last.stack) <= 4096);
  });
}

for (const [kind, status] of Object.entries({ standard: 400, lane: 413 })) {
  test(`${kind}: a failure is reported when the broker refuses its details`, async (t) => {
    const refusal = { status, body: { error: { code: 'invalid_request', message: 'refused' } } };
    const proxy = await startProxy(t, ({ body }) => (body.includes('errorClass') ? refusal : undefined));
    const { error, failures } = await deadLetterOf(connect(t, { urls: proxy.url }), kind, 1);
    assert.match(error, /template/);
    assert.deepEqual([failures.length, failures[0].errorClass], [1, undefined]);
  });
}

test('a failure is logged in the scope of its own handler, and its stack starts there', async (t) => {
  const scope = new AsyncLocalStorage();
  const users = {};
  const error = (_, thrown) => (users[thrown.message] = scope.getStore()?.user);
  const client = connect(t, { logger: { warn() {}, error } }).use((_, next) => scope.run({}, next));
  function charge(user) {
    scope.getStore().user = user;
    throw new Error(user);
  }
  const jobs = client.messageQueue('scoped');
  const job = jobs.job('charge', charge, { maxAttempts: 1 });
  await Promise.all([job.send('ann'), job.send('bob')]);
  void jobs.jobWorker({ concurrency: 2 }).run();
  const { queue, send } = await createQueue(client, 'standard', 1);
  await send('eve');
  await drain(queue, ({ data }) => charge(data));
  await until(async () => Object.keys(users).length === 3 && (await jobs.deadLetters()).length === 2);
  assert.deepEqual(users, { ann: 'ann', bob: 'bob', eve: 'eve' });
  assert.match((await jobs.deadLetters())[0].failures[0].stack, /^Error: \w+\n +at charge /);
});

test("a proxy's 413 splits the results, and fails only one that is too large alone", async (t) => {
  const proxy = await startProxy(t, ({ body }) => (body.length > 60_000 ? { status: 413 } : undefined));
  const queue = connect(t, { urls: proxy.url }).messageQueue('large-results');
  const job = queue.job('fill', (length, { attempt }) => `${attempt}`.repeat(length));
  const [tooLarge, ...handles] = await Promise.all(range(20).map((n) => job.send(n === 0 ? 61_000 : 50_000)));
  void queue.jobWorker({ concurrency: 20 }).run();
  for (const handle of handles) assert((await handle.result()) === '1'.repeat(50_000));
  await assert.rejects(tooLarge.result(), { error: /payload_too_large/ });
});

const REFUSED = { '$serde_json::private::RawValue': '1' };

/** Runs four jobs together, of which the last gets a value that the broker refuses. */
async function besideRefused(t, name, handler) {
  const warnings = [];
  const queue = connect(t, { logger: { warn: (text) => warnings.push(text) } }).messageQueue(name);
  const job = queue.job('work', (n, job) => handler(n < 3 ? n : REFUSED, job), { maxAttempts: 1 });
  const handles = await Promise.all(range(4).map((n) => job.send(n)));
  void queue.jobWorker({ concurrency: 4 }).run();
  await Promise.allSettled(handles.map((handle) => handle.result()));
  return { statuses: await Promise.all(handles.map((handle) => handle.status())), warnings };
}

test('a result that the broker refuses fails only its job', async (t) => {
  const { statuses } = await besideRefused(t, 'refused-result', (value) => value);
  assert.deepEqual(
    statuses.map(({ state, result }) => result ?? state),
    [0, 1, 2, 'failed'],
  );
  assert.match(statuses[3].error, /the broker refused the result: .*a key must not begin/);
});

for (const carrier of ['outcome', 'renewal']) {
  test(`progress that the broker refuses with the ${carrier} is dropped, and harms no job`, async (t) => {
    const probe = connect(t);
    const { statuses, warnings } = await besideRefused(t, `refused-${carrier}`, async (value, job) => {
      job.progress(value);
      if (carrier === 'outcome') return;
      job.log('renewed');
      await until(async () => (await probe.job(job.id).status()).log);
    });
    assert.deepEqual(
      statuses.map(({ state, progress }) => [state, progress ?? 'none']),
      [0, 1, 2, 'none'].map((progress) => ['succeeded', progress]),
    );
    assert.match(warnings.join(), /without its latest progress: .*a key must not begin/);
  });
}

for (const kind of ['lane', 'standard']) {
  test(`${kind}: a 413 for the acks on a receive does not end the worker`, async (t) => {
    const hasSeveralAcks = ({ body }) => {
      const { ack, receipts, acknowledgments } = JSON.parse(body || '{}');
      return (ack ?? receipts ?? acknowledgments)?.length > 1;
    };
    const proxy = await startProxy(t, (request) => (hasSeveralAcks(request) ? { status: 413 } : undefined));
    const { queue, send } = await createQueue(connect(t, { urls: proxy.url }), kind);
    await Promise.all(range(10).map((n) => send(n, `l${n}`)));
    const seen = [];
    await drain(queue, ({ data }) => seen.push(data), { concurrency: 10, leaseSeconds: 600 });
    assert.deepEqual(seen.sort(), range(10));
    assert(proxy.requests.some(hasSeveralAcks));
  });
}

test('a FIFO message becomes a dead letter at once, although the ack before it is slow', async (t) => {
  const probe = connect(t);
  // Some round trips later, a request that was sent beside the ack has overtaken it.
  const proxy = await startProxy(t, async ({ path }) => {
    if (path.endsWith('/ack')) for (let trip = 0; trip < 5; trip++) await probe.messageQueue(queue.name).deadLetters();
  });
  const { queue, send } = await createQueue(connect(t, { urls: proxy.url }), 'fifo');
  await Promise.all(range(20).map((n) => send(n)));
  const seen = [];
  const handler = ({ data }) => {
    seen.push(data);
    if (data % 2) throw new DeadLetter('rejected');
  };
  await drain(queue, handler, { prefetch: 10 });
  assert.deepEqual(seen, range(20));
});

// Middleware, and the reporting of errors.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { DeadLetter, outboxInsert } from 'laneway';

import { connect, counts, createQueue, drain, range, startProxy, until } from './support.mjs';

test('middleware surrounds every kind of send and handler, and passes attributes on', async (t) => {
  const client = connect(t);
  const events = [];
  client.use(async ({ kind, name, data, attributes }, next) => {
    if (kind === 'send') attributes.tenant = 'acme';
    else events.push(`${kind} ${name} ${JSON.stringify(data)} ${attributes.tenant}`);
    const result = await next();
    if (kind === 'job') events.push(`result ${result}`);
  });
  client.use(({ attributes }, next) => (assert.equal(attributes.tenant, 'acme'), next()));

  for (const kind of ['lane', 'fifo']) {
    const { queue, send } = await createQueue(client, kind);
    await Promise.all(range(3).map((n) => send(n)));
    await client
      .transaction()
      .send(queue, 3, kind === 'lane' ? { lane: 'a' } : { group: 'a' })
      .commit();
    await drain(queue, () => {});
    assert.deepEqual(
      events.splice(0),
      range(4).map((n) => `message undefined ${n} acme`),
    );
  }

  const [{ queue }, topic] = [await createQueue(client, 'standard'), client.topic('used')];
  await topic.create();
  await topic.subscribe({ queue, raw: true, filter: { price: [{ numeric: ['>', 1] }] } });
  await topic.publish(1, { attributes: { price: 2 } });
  await until(async () => (await counts(queue)).pending === 1);
  await drain(queue, () => {});
  assert.deepEqual(events.splice(0), ['message undefined 1 acme']);

  const double = queue.job('double', (n) => n * 2);
  void queue.jobWorker().run();
  assert.equal(await (await double.send(1)).result(), 2);
  const flow = client.workflow();
  flow.step('only', [double.call(2)]);
  await (await flow.start()).wait();
  assert.deepEqual(events, ['job double 1 acme', 'result 2', 'job double 2 acme', 'result 4']);
  assert.match((await outboxInsert(double.call(3))).values[4], /"tenant":"acme"/);
});

test('a middleware may skip a handler or catch its error, and a forgotten await loses nothing', async (t) => {
  const client = connect(t);
  const { queue, send } = await createQueue(client, 'standard', 1);
  await Promise.all(['skip', 'catch', 'forget', 'throw'].map((data) => send(data)));
  client.use(async ({ data }, next) => {
    if (data === 'catch') await next().catch(() => {});
    if (data === 'forget') void next();
    if (data === 'throw') throw new Error('refused');
  });
  await drain(queue, ({ data }) => assert.fail(data));
  assert.deepEqual((await queue.deadLetters()).map(({ error }) => error).sort(), ['forget', 'refused']);

  await assert.rejects(send('skip'), /its send was not made/);
  await assert.rejects(client.transaction().send(queue, 'throw').commit(), /refused/);
  assert.equal((await counts(queue)).pending, 0);
  assert.throws(() => client.use({}), /middleware must be a function/);
});

function reporting(t, options) {
  const errors = [];
  const logger = { warn: () => {}, error: (text, error) => errors.push({ text, error }) };
  return { errors, client: connect(t, { logger, ...options }) };
}

for (const kind of ['lane', 'standard']) {
  test(`${kind}: only a failure that makes a dead letter is logged as an error`, async (t) => {
    const { errors, client } = reporting(t);
    const { queue, send } = await createQueue(client, kind, 2);
    const thrown = { always: new RangeError('always'), now: new DeadLetter('now'), once: new Error('once') };
    await Promise.all(Object.keys(thrown).map((data) => send(data, data)));
    await drain(queue, ({ data, attempt }) => (data !== 'once' || attempt === 1) && Promise.reject(thrown[data]), {
      retryDelayMs: 0,
    });
    assert.equal(errors.length, 2);
    assert.match(errors.find(({ error }) => error === thrown.always).text, /last time .*attempt 2.*RangeError[^]* at /);
    assert(errors.some(({ error }) => error === thrown.now));
  });
}

test("a job's last failure is logged with the error that it threw, and a worker waits for the logger", async (t) => {
  const reported = [];
  let isStopping = false;
  const error = (...args) => until(() => isStopping).then(() => reported.push(args));
  const queue = connect(t, { logger: { warn: () => {}, error } }).messageQueue('reported');
  const thrown = new RangeError('declined');
  const handle = await queue
    .job('pay', () => Promise.reject(thrown), { maxAttempts: 2, backoff: { delayMs: 0 } })
    .send();
  const worker = queue.jobWorker();
  const running = worker.run();
  await assert.rejects(handle.result());
  worker.stop();
  setTimeout(() => (isStopping = true), 600);
  await running;
  assert.equal(reported.length, 1);
  assert.equal(reported[0][1], thrown);
  assert(reported[0][0].includes(`"pay" of "reported" failed for the last time (id ${handle.id}, attempt 2)`));
});

test('a worker that may not read its queue reports each failure of a job without a limit', async (t) => {
  const proxy = await startProxy(t, ({ body }) => (body ? undefined : { status: 403 }));
  const { errors, client } = reporting(t, { urls: proxy.url });
  const [sender, queue] = [connect(t).messageQueue('unread'), client.messageQueue('unread')];
  queue.job('pay', () => assert.fail());
  await sender.declare('pay').send();
  void queue.jobWorker().run();
  await until(() => errors.length > 0);
  assert.match(errors[0].text, /perhaps for the last time/);
});

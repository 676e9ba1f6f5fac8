// A queue for jobs gets defaults under which no job is deleted unnoticed.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { connect, startProxy } from './support.mjs';

const DAY = 86_400;

async function summary(queue) {
  const { retention, deadLetterOnRetention = false, redrive } = await queue.info();
  return [retention, deadLetterOnRetention, redrive?.maxReceiveCount];
}

test('a send creates a queue that keeps its jobs', async (t) => {
  const queue = connect(t).messageQueue('sent');
  await queue.declare('job').send();
  assert.deepEqual(await summary(queue), [14 * DAY, true, 10]);
});

test('a job ends in a queue that was created with limits', async (t) => {
  const queue = connect(t).messageQueue('limited');
  const once = queue.job('once', () => Promise.reject(new Error('boom')), { maxAttempts: 1 });
  await queue.create({ limits: { maxInFlight: 2 } });
  assert.deepEqual(await summary(queue), [14 * DAY, true, 10]);
  void queue.jobWorker().run();
  await assert.rejects((await once.send()).result(), { reason: 'deadLettered' });
});

test('create fills in only what is missing and possible', async (t) => {
  for (const [name, settings, expected] of [
    ['ordered', { fifo: true }, [14 * DAY, true, 10]],
    ['brief', { retentionMs: 60_000, deadLetterOnRetention: false }, [60, false, 10]],
    ['own', { deadLetterQueue: 'shared-dead' }, [14 * DAY, true, 5]],
    ['x'.repeat(80), {}, [14 * DAY, false, undefined]],
  ]) {
    const queue = connect(t).messageQueue(name);
    queue.declare('job');
    await queue.create(settings);
    assert.deepEqual(await summary(queue), expected, name);
  }
});

test('an existing queue stays as it is', async (t) => {
  const queue = connect(t).messageQueue('existing');
  await queue.create({ deadLetterQueue: 'existing-dead' });
  const job = queue.job('job', () => {});
  await queue.create();
  void queue.jobWorker().run();
  await (await job.send()).result();
  assert.deepEqual(await summary(queue), [4 * DAY, false, 5]);
  await queue.create({ deadLetterOnRetention: true });
  assert.deepEqual(await summary(queue), [4 * DAY, true, 5]);
});

test('a key that cannot read queues learns that its queue is missing', async (t) => {
  const proxy = await startProxy(t, ({ path }) =>
    path === '/v1/queues/absent' ? { status: 403, body: {} } : undefined,
  );
  const job = connect(t, { urls: proxy.url }).messageQueue('absent').declare('job');
  await assert.rejects(job.send(), { name: 'AuthError', status: 403, message: /^[^(]*absent.* \(.*\)$/ });
});

test('a key that cannot change queues can repeat its create', async (t) => {
  const isChange = ({ path, body }) => path !== '/v1/queues' && body;
  const proxy = await startProxy(t, (request) => (isChange(request) ? { status: 403, body: {} } : undefined));
  const queue = connect(t, { urls: proxy.url }).messageQueue('repeated');
  queue.declare('job');
  await queue.create({ retentionMs: 60_000 });
  await queue.create({ retentionMs: 60_000 });
  await assert.rejects(queue.create({ retentionMs: 120_000 }), { status: 403 });
});

test('services with and without jobs make the same create', async (t) => {
  const isChange = ({ path, body }) => path !== '/v1/queues' && body;
  const proxy = await startProxy(t, (request) => (isChange(request) ? { status: 403, body: {} } : undefined));
  for (const withJobs of [0, 1]) {
    const queues = [0, 1].map(() => connect(t, { urls: proxy.url }).messageQueue(`equal-${withJobs}`));
    queues[withJobs].declare('job');
    for (const queue of queues) {
      await queue.create({ limits: { maxInFlight: 2 } });
      await assert.rejects(queue.create({ limits: { maxInFlight: 3 } }), { status: 403 });
    }
  }
});

test('the defaults can be declined or asked for', async (t) => {
  const [declined, asked] = ['declined', 'asked'].map((name) => connect(t).messageQueue(name));
  const job = declined.declare('job');
  await declined.create({ jobDefaults: false });
  await job.send();
  await asked.create({ jobDefaults: true });
  assert.deepEqual(await summary(declined), [4 * DAY, false, undefined]);
  assert.deepEqual(await summary(asked), [14 * DAY, true, 10]);
});

test('a create that parks with the default attempts can be repeated', async (t) => {
  const queue = connect(t).messageQueue('parks');
  queue.declare('job');
  await queue.create({ fifo: true, onExhausted: 'park' });
  await queue.create({ fifo: true, onExhausted: 'park' });
  assert.equal((await queue.info()).onExhausted, 'park');
});

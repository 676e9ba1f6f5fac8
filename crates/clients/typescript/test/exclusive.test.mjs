// A handler that ignores its timeout keeps whatever must not have two runs at once.
import assert from 'node:assert/strict';
import { EventEmitter, once } from 'node:events';
import { test } from 'node:test';

import { connect, counts, createQueue, groupFor, isDrained, until } from './support.mjs';

/** Its first call ignores the timeout until `end`. `warned` resolves with the worker's warning of that. */
function setUp(t) {
  const events = new EventEmitter();
  const warn = (text) => text.includes('runs on after its timeout') && events.emit('warned', text);
  const calls = [];
  const handler = () => {
    calls.push('start');
    return calls.length === 1 ? once(events, 'end') : undefined;
  };
  const end = () => (calls.push('end'), events.emit('end'));
  t.after(end);
  return { client: connect(t, { logger: { warn } }), handler, calls, end, warned: once(events, 'warned') };
}

async function assertWaits({ calls, end, warned }, queue, starts = 1) {
  assert.match((await warned)[0], /its retry waits for it/);
  assert.deepEqual(calls, ['start']);
  assert((await counts(queue)).inFlight > 0);
  end();
  await until(() => isDrained(queue));
  assert.deepEqual(calls, ['start', 'end', ...Array(starts).fill('start')]);
}

const OPTIONS = { timeoutMs: 50, retryDelayMs: 0, concurrency: 4 };

for (const [name, settings, options] of [
  ['a unique key', {}, { uniqueKey: 'user-7' }],
  ['a FIFO group', { fifo: true }, { group: 'user-7' }],
  ['a place in maxInFlight', { limits: { maxInFlight: 1 } }, {}],
]) {
  test(`a job that has timed out keeps ${name}`, async (t) => {
    const run = setUp(t);
    const queue = run.client.messageQueue(name.replaceAll(' ', '-'));
    const job = queue.job('job', run.handler);
    await queue.create(settings);
    await job.send({}, options);
    void queue.jobWorker(OPTIONS).run();
    await assertWaits(run, queue);
  });
}

for (const kind of ['lane', 'fifo']) {
  test(`${kind}: a message that has timed out keeps its place in the order`, async (t) => {
    const run = setUp(t);
    const { queue, send } = await createQueue(run.client, kind);
    await send(1);
    void queue.worker(run.handler, { ...groupFor(queue), ...OPTIONS }).run();
    await assertWaits(run, queue);
  });

  test(`${kind}: the halves of a batch wait for the call that has timed out`, async (t) => {
    const run = setUp(t);
    const { queue, send } = await createQueue(run.client, kind);
    await Promise.all([send(1), send(2)]);
    void queue.batchWorker(run.handler, { ...groupFor(queue), ...OPTIONS, size: 2 }).run();
    await assertWaits(run, queue, 2);
  });
}

test("a tenant's job has no order to keep, so its retry does not wait", async (t) => {
  const { client, handler, calls, end } = setUp(t);
  const queue = client.messageQueue('tenants');
  const job = queue.job('job', handler);
  await queue.create({ fairGroups: true });
  const handle = await job.send({}, { group: 'acme' });
  void queue.jobWorker(OPTIONS).run();
  await handle.result();
  assert.deepEqual(calls, ['start', 'start']);
  end();
});

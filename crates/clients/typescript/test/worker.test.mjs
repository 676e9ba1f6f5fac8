import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { AuthError, DeadLetter, NotFoundError, RetryAfter, TransactionError } from 'laneway';

import {
  NO_LEADER,
  connect,
  contents,
  counts,
  createQueue,
  drain,
  groupFor,
  isDrained,
  range,
  startProxy,
  until,
  url,
} from './support.mjs';

const isRenewal = ({ path }) => /\/(extend|visibility)$/.test(path);
const hasAcks = ({ path, body }) => path.endsWith('/ack') || /"(ack|acknowledgments)":/.test(body);

for (const kind of ['lane', 'fifo', 'standard']) {
  const sorted = (values) => (kind === 'standard' ? values.toSorted((a, b) => a - b) : values);

  test(`${kind}: failures are retried in order, dead-lettered with their text, and replayed`, async (t) => {
    const { queue, send } = await createQueue(connect(t), kind, 2);
    await Promise.all(range(40).map((n) => send(n)));
    const seen = [];
    await drain(queue, ({ data }) => {
      seen.push(data);
      if (data === 20) throw new Error('poison');
      if (data === 30) throw new DeadLetter('rejected');
    });
    assert.deepEqual(sorted(seen), range(40).toSpliced(20, 0, 20));
    await until(async () => (await counts(queue)).deadLetters === 2);
    const letters = (await queue.deadLetters()).sort((a, b) => a.body - b.body);
    assert.deepEqual(
      letters.map(({ body }) => body),
      ['20', '30'],
    );
    assert.match(letters[0].error, /poison/);
    assert.match(letters[1].error, /rejected/);
    assert.deepEqual([await queue.replay(letters[0].id), await queue.replay()], [1, 1]);
    assert.deepEqual(sorted(await contents(queue)), [20, 30]);
  });

  test(`${kind}: RetryAfter delays its message without occupying the handler`, async (t) => {
    const { queue, send } = await createQueue(connect(t), kind);
    await send('slow');
    const starts = [];
    await drain(
      queue,
      async ({ data, attempt }) => {
        starts.push({ data, attempt, at: performance.now() });
        if (starts.length > 1) return;
        await send('other', 'b');
        throw new RetryAfter(4000);
      },
      { leaseSeconds: 3 },
    );
    assert.deepEqual(
      starts.map(({ data, attempt }) => `${data} ${attempt}`),
      ['slow 1', 'other 1', 'slow 2'],
    );
    assert(starts[2].at - starts[0].at >= 3900);
  });

  test(`${kind}: a handler can outlast its lease, even if a renewal hangs`, async (t) => {
    let renewals = 0;
    const proxy = await startProxy(t, (request) => (isRenewal(request) && renewals++ === 0 ? 'hang' : undefined));
    const { queue, send } = await createQueue(connect(t, { urls: proxy.url }), kind);
    await send(1);
    let starts = 0;
    await drain(queue, ({ signal }) => sleep(5000, starts++, { signal }), { leaseSeconds: 4, concurrency: 2 });
    assert.equal(starts, 1);
  });

  test(`${kind}: a lease that cannot be renewed cancels the handler`, async (t) => {
    const proxy = await startProxy(t, (request) => (isRenewal(request) ? NO_LEADER : undefined));
    const { queue, send } = await createQueue(connect(t, { urls: proxy.url }), kind);
    await send(1);
    const events = [];
    await drain(
      queue,
      async ({ signal }) => {
        if (events.push('start') > 1) return;
        await once(signal, 'abort');
        events.push(signal.reason.code);
        throw signal.reason;
      },
      { leaseSeconds: 2 },
    );
    assert.deepEqual(events, ['start', 'lease_lost', 'start']);
  });

  test(`${kind}: acks survive failed requests, and travel with receives`, async (t) => {
    let acks = 0;
    const proxy = await startProxy(t, (request) =>
      hasAcks(request) && ++acks <= 3 ? (request.path.includes('/ack') ? 'lose' : NO_LEADER) : undefined,
    );
    const { queue, send } = await createQueue(connect(t, { urls: proxy.url }), kind);
    await Promise.all(range(500).map((n) => send(n)));
    const seen = [];
    await drain(queue, ({ data }) => seen.push(data), { prefetch: 50 });
    assert.deepEqual(sorted(seen), range(500));
    assert(proxy.requests.some((request) => hasAcks(request) && /pop|receive/.test(request.path)));
    assert(acks < 250, `${acks} requests with acks`);
  });

  test(`${kind}: stop finishes the running handler, and returns the rest without using an attempt`, async (t) => {
    const { queue, send } = await createQueue(connect(t), kind, 1);
    await Promise.all(range(200).map((n) => send(n)));
    const seen = [];
    const worker = queue.worker(
      async ({ data, signal }) => {
        if (seen.length === 100) {
          worker.stop();
          await sleep(300, undefined, { signal });
        }
        seen.push(data);
      },
      { ...groupFor(queue), leaseSeconds: 600, prefetch: 30 },
    );
    await worker.run();
    assert.deepEqual(await counts(queue), { pending: 99, inFlight: 0, deadLetters: 0 });
    assert.deepEqual(sorted([...seen, ...(await contents(queue))]), range(200));
  });

  test(`${kind}: slow handlers run at once, and nothing is prefetched for them`, async (t) => {
    const { queue, send } = await createQueue(connect(t), kind, 1);
    await Promise.all(range(30).map((n) => send(n, `l${n % 6}`)));
    const lanes = [];
    const worker = queue.worker(({ lane, signal }) => sleep(600_000, lanes.push(lane), { signal }), {
      ...groupFor(queue),
      concurrency: 4,
      shutdownTimeoutMs: 0,
    });
    const running = worker.run();
    await until(() => lanes.length === 4);
    assert.equal(new Set(lanes).size, kind === 'standard' ? 1 : 4);
    assert.equal((await counts(queue)).inFlight, 4);
    worker.stop();
    await running;
    assert.deepEqual(await counts(queue), { pending: 30, inFlight: 0, deadLetters: 0 });
  });
}

test('prefetched messages go back when the handler turns slow', async (t) => {
  const queue = connect(t).messageQueue('no-controls');
  await queue.create();
  await Promise.all(range(500).map((n) => queue.send(n)));
  let handled = 0;
  const worker = queue.worker(({ signal }) => (++handled > 200 ? once(signal, 'abort') : undefined), {
    shutdownTimeoutMs: 0,
  });
  const running = worker.run();
  await until(async () => handled > 200 && (await counts(queue)).pending === 299);
  worker.stop();
  await running;
});

test('a worker prefetches only if the broker says that it may', async (t) => {
  for (const hasHints of [true, false]) {
    const proxy = await startProxy(t, ({ headers }) => void (hasHints || delete headers['x-laneway-want-hints']));
    const queue = connect(t, { urls: proxy.url }).messageQueue(`hints-${hasHints}`);
    await queue.create();
    await Promise.all(range(50).map((n) => queue.send(n)));
    await drain(queue, () => {});
    const receives = proxy.requests.filter(({ path }) => path.endsWith('/receive'));
    assert.equal(
      receives.some(({ body }) => JSON.parse(body).maxMessages > 1),
      hasHints,
    );
  }
});

test('a lease that the broker has ended cancels the handler', async (t) => {
  const { queue, send } = await createQueue(connect(t), 'lane');
  await send(1);
  let reason;
  const worker = queue.worker(
    async ({ signal }) => {
      const aborted = once(signal, 'abort');
      await fetch(`${url}/api/v1/resources/queues/${queue.name}/purge`, { method: 'POST' });
      await aborted;
      reason = signal.reason.code;
      worker.stop();
    },
    { group: 'g', leaseSeconds: 3 },
  );
  await worker.run();
  assert.equal(reason, 'lease_lost');
});

test('when one lane of a pop loses its lease, only its handler is cancelled', async (t) => {
  const { queue, send } = await createQueue(connect(t), 'lane');
  // The quick messages raise the prefetch, so that one pop takes several of the other lanes.
  await Promise.all(range(50).map(() => send('quick')));
  const running = [];
  const worker = queue.worker(
    ({ data, lane, signal, receipt }) => {
      if (data === 'quick') return;
      running.push({ lane, signal, lease: receipt.leaseId });
      return once(signal, 'abort');
    },
    { group: 'g', concurrency: 20, leaseSeconds: 4, shutdownTimeoutMs: 0 },
  );
  const stopped = worker.run();
  await until(() => isDrained(queue));
  await Promise.all(range(20).map((n) => send('slow', `l${n}`)));
  await until(() => running.length === 20);
  const victim = running.find((one) => running.some((other) => other !== one && other.lease === one.lease));
  await fetch(`${url}/api/v1/resources/queues/${queue.name}/purge`, {
    method: 'POST',
    body: JSON.stringify({ partition: victim.lane }),
  });
  await until(() => victim.signal.aborted);
  assert.deepEqual(
    running.filter(({ signal }) => signal.aborted),
    [victim],
  );
  worker.stop();
  await stopped;
});

test('an idle worker long-polls, and acknowledges while it does', async (t) => {
  const proxy = await startProxy(t);
  const { queue, send } = await createQueue(connect(t, { urls: proxy.url }), 'standard');
  const polls = () => proxy.requests.filter(({ body }) => /"waitTime":[1-9]/.test(body)).length;
  await send(1);
  await drain(queue, () => until(() => polls() > 0), { concurrency: 2 });
  assert(proxy.requests.some(({ path }) => path.endsWith('/ack')));
});

test('each group gets every message, from the oldest by default', async (t) => {
  const { queue, send } = await createQueue(connect(t), 'lane');
  await send('old');
  const seen = { a: [], b: [] };
  const workers = [
    queue.worker(({ data }) => seen.a.push(data), { group: 'a' }),
    queue.worker(({ data }) => seen.b.push(data), { group: 'b', start: 'new' }),
  ];
  const running = workers.map((worker) => worker.run());
  await until(async () => (await send('new')) && seen.a.length > 1 && seen.b.length > 0);
  for (const worker of workers) worker.stop();
  await Promise.all(running);
  assert.deepEqual([seen.a[0], seen.a[1], seen.b[0]], ['old', 'new', 'new']);
});

test('a body that is not JSON reaches the handler, and its error is logged safely', async (t) => {
  const warnings = [];
  const { queue } = await createQueue(connect(t, { logger: { warn: (text) => warnings.push(text) } }), 'standard', 1);
  const message = { body: 'plain\x1b[2J\nforged', attributes: { a: 'b' } };
  await fetch(`${url}/v1/queues/${queue.name}/messages`, {
    method: 'POST',
    body: JSON.stringify({ messages: [message] }),
  });
  let seen;
  await drain(queue, ({ data, body, attributes }) => {
    seen = { data, body, attributes };
    throw new Error(body);
  });
  assert.deepEqual(seen, { data: undefined, ...message });
  assert.match(warnings[0], /plain\uFFFD\[2J\n {2}forged/);
});

test('a revoked key or a missing queue ends the worker', async (t) => {
  let fault;
  const proxy = await startProxy(t, () => fault);
  const { queue, send } = await createQueue(connect(t, { urls: proxy.url }), 'lane');
  await send(1);
  const revoke = () => (fault = { status: 401, body: { error: 'revoked', code: 'unauthorized' } });
  await assert.rejects(queue.worker(revoke, { group: 'g' }).run(), {
    constructor: AuthError,
    code: 'unauthorized',
    retryable: false,
  });
  await assert.rejects(
    connect(t)
      .messageQueue('missing')
      .worker(() => {})
      .run(),
    NotFoundError,
  );
});

test('a transaction settles its message once, whatever the handler does next', async (t) => {
  const client = connect(t);
  const { queue, send } = await createQueue(client, 'lane', 1);
  const output = client.laneQueue('output');
  await Promise.all(range(60).map((n) => send(n)));
  await drain(queue, async (message) => {
    if (message.data % 3 === 0) return;
    await client.transaction().ack(message).send(output, message.data).commit();
    if (message.data % 3 === 1) throw new Error('too late');
  });
  assert.equal((await counts(queue)).deadLetters, 0);
  assert.deepEqual(
    await contents(output),
    range(60).filter((n) => n % 3 > 0),
  );
});

test('a transaction that is never committed fails its message, and one that is not awaited commits', async (t) => {
  const proxy = await startProxy(t, ({ path }) => (path.endsWith('/transaction') ? sleep(300) : undefined));
  const client = connect(t, { urls: proxy.url });
  const { queue, send } = await createQueue(client, 'lane', 1);
  await Promise.all([send('forgotten'), send('not awaited')]);
  await drain(queue, (message) => {
    const transaction = client.transaction().ack(message).send('unawaited', message.data);
    if (message.data === 'not awaited') void transaction.commit();
  });
  const [letter, ...others] = await queue.deadLetters();
  assert.deepEqual([letter.body, others], ['"forgotten"', []]);
  assert.match(letter.error, /without committing/);
  assert.deepEqual(await contents(client.laneQueue('unawaited')), ['not awaited']);
});

test('a transaction whose response is lost is applied once', async (t) => {
  let commits = 0;
  const proxy = await startProxy(t, ({ path }) =>
    path.endsWith('/transaction') && commits++ % 2 === 0 ? 'lose' : undefined,
  );
  const client = connect(t, { urls: proxy.url });
  const { queue, send } = await createQueue(client, 'lane', 1);
  await Promise.all(range(20).map((n) => send(n)));
  await drain(queue, (message) => client.transaction().ack(message).send('once', message.data).commit());
  await client.transaction().send('once', 20).commit();
  assert.equal((await counts(queue)).deadLetters, 0);
  assert.deepEqual(await contents(client.laneQueue('once')), range(21));
});

test('a transaction that is rolled back changes nothing', async (t) => {
  const client = connect(t);
  const queue = client.laneQueue('rolled-back');
  await queue.send(1, { dedupId: 'x' });
  await assert.rejects(client.transaction().send(queue, 2).send(queue, 3, { dedupId: 'x' }).commit(), {
    constructor: TransactionError,
    code: 'duplicate',
  });
  assert.deepEqual(await contents(queue), [1]);
});

test('close stops workers, and lets their last handlers send', async (t) => {
  const client = connect(t);
  const { queue, send } = await createQueue(client, 'standard');
  await send(1);
  await queue.work(async () => {
    void client.close();
    await client.laneQueue('last').send('bye');
  });
  const other = connect(t);
  assert(await isDrained(other.messageQueue(queue.name)));
  assert.deepEqual(await contents(other.laneQueue('last')), ['bye']);
  assert.equal(process.listenerCount('SIGTERM'), 0);
});

test('blocking the event loop beyond the lease is logged', async (t) => {
  const warnings = [];
  const { queue, send } = await createQueue(
    connect(t, { logger: { warn: (text) => warnings.push(text) } }),
    'standard',
    1,
  );
  await send(1);
  await drain(queue, () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2100), { leaseSeconds: 2 });
  assert.match(warnings.join('\n'), /event loop was blocked/);
});

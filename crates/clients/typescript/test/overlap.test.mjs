// Requests that must not wait for each other.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { connect, counts, createQueue, groupFor, isSend, range, startProxy, until } from './support.mjs';

const timeoutMs = 120_000;
const isReceive = ({ path }) => /\/receive|\/pop\//.test(path);
const sizeOf = ({ path, body }) => Number(/(?:batch=|"maxMessages":)(\d+)/.exec(path + body)?.[1] ?? 1);

/** Runs `body` with a promise that resolves after it. */
async function holding(body) {
  let release;
  await body(new Promise((resolve) => (release = resolve))).finally(() => release());
}

for (const kind of ['lane', 'fifo', 'standard']) {
  test(`${kind}: spare handlers wait neither for an open receive nor for acks`, (t) =>
    holding(async (held) => {
      const seen = [];
      let open;
      const isHeld = (request) => {
        // So many messages call for several polls. Under a backlog, one of them asks for all spare handlers.
        if (seen.length < 8) return false;
        if (isReceive(request) && sizeOf(request) <= 8) open ??= request;
        return request === open || request.path.includes('/ack');
      };
      const proxy = await startProxy({ after() {} }, (request) => (isHeld(request) ? held : undefined));
      const { queue, send } = await createQueue(connect(t, { urls: proxy.url, timeoutMs }), kind);
      t.after(proxy.close);
      for (const n of range(11)) {
        await send(n, `${n}`);
        if (n === 0) void queue.worker(({ data }) => seen.push(data), { ...groupFor(queue), concurrency: 16 }).run();
        await until(() => seen.length > n);
      }
      assert.deepEqual(seen, range(11));
    }));
}

test('polls spread over the nodes and ask only for spare handlers', (t) =>
  holding(async (held) => {
    const nodes = await Promise.all(range(2).map(() => startProxy({ after() {} })));
    const { queue, send } = await createQueue(connect(t, { urls: nodes.map(({ url }) => url) }), 'standard');
    for (const node of nodes) t.after(node.close);
    let started = 0;
    void queue.worker(() => (started++, held), { concurrency: 8 }).run();
    // So many responses with messages call for three polls.
    for (const n of range(6)) await Promise.all([send(n), until(() => started > n)]);
    await until(() => nodes.every(({ requests }) => requests.some(isReceive)));
    await Promise.all(range(20).map((n) => send(n)));
    await until(() => started === 8);
    assert.equal((await counts(queue)).inFlight, 8);
  }));

test('a send does not wait for slow sends of other lanes', async (t) => {
  const sends = [];
  await holding(async (held) => {
    const proxy = await startProxy(t, (request) => (isSend(request) ? held : undefined));
    const { send } = await createQueue(connect(t, { urls: proxy.url, timeoutMs }), 'lane');
    for (const lane of 'abcdef') {
      sends.push(send(0, lane));
      await until(() => proxy.requests.filter(isSend).length >= sends.length);
    }
  });
  assert.equal(new Set((await Promise.all(sends)).map(({ id }) => id)).size, 6);
});

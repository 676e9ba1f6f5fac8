// Job prefetch against a real broker. The simulation has the cases that depend on time.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { connect, isDrained, range, startProxy, until } from './support.mjs';

const JOBS = 60;
let queues = 0;

/** Runs a backlog with one handler, and returns the order of the jobs and the bodies of the receives. */
async function run(t, { settings, declared, options = () => ({}), fault, onJob } = {}) {
  const proxy = await startProxy(t, fault);
  const queue = connect(t, { urls: proxy.url }).messageQueue(`prefetch${queues++}`);
  const order = [];
  const job = queue.job('job', async (n) => (order.push(n), await onJob?.(n, job), n), declared);
  await queue.create(settings);
  const handles = await Promise.all(range(JOBS).map((n) => job.send(n, options(n))));
  await Promise.race([queue.jobWorker().run(), until(() => order.length >= JOBS && isDrained(queue))]);
  assert.deepEqual(await Promise.all(handles.map((handle) => handle.result())), range(JOBS));
  const receives = proxy.requests.filter(({ path }) => path.endsWith('/receive')).map(({ body }) => JSON.parse(body));
  return { order, receives };
}

test('a backlog of jobs is prefetched, and receives carry their results', async (t) => {
  const { order, receives } = await run(t);
  assert.equal(order.length, JOBS);
  assert(receives.some(({ prefetch, results }) => prefetch && results));
});

for (const [what, plan] of Object.entries({
  'a rate': { settings: { limits: { rate: { count: 1_000, perSeconds: 1 } } } },
  maxInFlight: { settings: { limits: { maxInFlight: 5 } } },
  tenants: { settings: { fairGroups: true }, options: (n) => ({ group: `tenant${n % 2}` }) },
  'four attempts': { declared: { maxAttempts: 4 } },
})) {
  test(`with ${what}, a worker holds no job without a handler`, async (t) => {
    assert((await run(t, plan)).receives.every(({ maxMessages }) => maxMessages === 1));
  });
}

test('an urgent job overtakes a backlog with priorities', async (t) => {
  const onJob = (n, job) => n === 30 && job.send('urgent', { priority: 9 });
  const { order, receives } = await run(t, { options: () => ({ priority: 1 }), onJob });
  assert(order.indexOf('urgent') < JOBS);
  assert(receives.every(({ maxMessages }) => maxMessages === 1));
});

test('prefetched jobs go back if their response waited for a blocked event loop', async (t) => {
  const startedAt = performance.now();
  const late = [];
  let [hasBlocked, released] = [false, ''];
  const revive = (key, value) => {
    if (key === 'messages') late.push(...value);
    return value;
  };
  const fault = ({ path, body }) => {
    if (path.endsWith('/release')) released += body;
    if (hasBlocked || !body.includes('"prefetch"')) return undefined;
    hasBlocked = true;
    // No receive so far has taken this long.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, performance.now() - startedAt + 150);
    return { revive };
  };
  await run(t, { fault });
  assert(late.length > 0 && late.every(({ receipt }) => released.includes(receipt)));
});

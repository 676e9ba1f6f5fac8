// `job.waitFor`, `job.sleep`, `job.children` and the named wake.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

import { DeadLetter, JobError, RetryAfter, Suspended, WaitTimeout } from 'laneway';
import { testJob, withBroker } from 'laneway/testing';

import { all, newQueue, serve, start, textOf } from './run-job.mjs';
import { connect, range, startProxy, until, url } from './support.mjs';

const waitsFor = (handle, ...keys) =>
  until(async () => String((await handle.status()).waits?.map(({ key }) => key).sort()) === String(keys));

for (const mode of ['broker', 'inline']) {
  test(`${mode}: a double approval approves one step, and a follower gets each value once`, async (t) => {
    const handler = async (_, job) => {
      const answers = [];
      for (const step of ['plan', 'pay']) {
        await job.memo(`ask ${step}`, () => job.emit(step));
        await job.emit('?');
        answers.push(await job.waitFor(step));
      }
      return { answers, attempt: job.attempt, early: await job.waitFor('early') };
    };
    const handle = await start(t, handler, { mode, maxAttempts: 1 });
    await waitsFor(handle, 'plan');
    assert.equal(await handle.wake(null, { name: 'early' }), true);
    assert.equal(await handle.wake('yes', { name: 'plan' }), true);
    assert.equal(await handle.wake('no', { name: 'plan' }), false);
    await waitsFor(handle, 'pay');
    await handle.wake(2n ** 60n, { name: 'pay' });
    const events = await all(handle.follow());
    assert.deepEqual(events.at(-1).result, { answers: ['yes', 2n ** 60n], attempt: 1, early: null });
    assert.deepEqual([textOf(events), events.filter(({ kind }) => kind === 'output').length], ['plan?pay?', 4]);
    assert.equal(await handle.wake(1, { name: 'late' }), false);
  });

  test(`${mode}: a wait times out with its default or an error, and refuses a late value`, async (t) => {
    const handler = async (_, job) => {
      await job.sleep('nap', 1);
      const fallback = await job.waitFor('a', { timeoutMs: 0, default: undefined });
      const error = await job.waitFor('b', { timeoutMs: 0 }).catch((error) => error);
      await job.waitFor('end');
      return [fallback === undefined, error instanceof WaitTimeout, error.key];
    };
    const handle = await start(t, handler, { mode });
    await waitsFor(handle, 'end');
    assert.equal(await handle.wake(1, { name: 'a' }), false);
    await handle.wake(1, { name: 'end' });
    assert.deepEqual(await handle.result(), [true, true, 'b']);
  });

  test(`${mode}: branches get as far as they can before the job sleeps`, async (t) => {
    const calls = [];
    const handler = (_, job) => {
      const slow = async (name) => {
        calls.push(name);
        for (let turn = 0; turn < 20; turn++) await nextTurn();
      };
      const branch = async (name) => {
        for (const step of ['draft', 'ask']) await job.memo(`${step} ${name}`, slow, `${step} ${name}`);
        return job.memo(`answer ${name}`, () => job.waitFor(name));
      };
      return Promise.all([job.waitFor('a'), branch('b')]);
    };
    const handle = await start(t, handler, { mode, maxAttempts: 1 });
    await waitsFor(handle, 'a', 'b');
    await handle.wake(2, { name: 'b' });
    await waitsFor(handle, 'a');
    await handle.wake(1, { name: 'a' });
    assert.deepEqual({ result: await handle.result(), calls }, { result: [1, 2], calls: ['draft b', 'ask b'] });
  });

  for (const [name, react] of Object.entries({
    returns: () => 'approved',
    throws: () => Promise.reject(new DeadLetter('no')),
    'goes on': (job) => Promise.all([job.emit('failed'), job.memo('pay', () => job.charge(1))]),
    'tries for ever': async (job) => {
      for (;;) await job.waitFor('approval').catch(() => {});
    },
  })) {
    test(`${mode}: a handler that catches its suspension and ${name} still sleeps`, async (t) => {
      const caught = [];
      const handler = async (_, job) => {
        try {
          await job.waitFor('approval');
        } catch (error) {
          caught.push(error instanceof Suspended);
          return react(job);
        }
        return job.memo('pay', () => 'paid');
      };
      const handle = await start(t, handler, { mode, maxAttempts: 1, retryOn: [RangeError] });
      await waitsFor(handle, 'approval');
      await handle.wake(true, { name: 'approval' });
      const events = await all(handle.follow());
      assert.deepEqual([caught, textOf(events), events.at(-1).result], [[true], '', 'paid']);
    });
  }

  test(`${mode}: a memo whose function has caught a suspension stores nothing`, async (t) => {
    const handler = (_, job) => job.memo('decide', () => job.waitFor('approval').catch(() => 'caught'));
    const handle = await start(t, handler, { mode });
    await waitsFor(handle, 'approval');
    await handle.wake('yes', { name: 'approval' });
    assert.equal(await handle.result(), 'yes');
  });

  test(`${mode}: children run once, inherit the tenant, and give their results in order`, async (t) => {
    const client = connect(t);
    const [parents, pages] = [newQueue(client), newQueue(client)];
    const [runs, reads] = [[], []];
    const read = pages.job('read', ({ n }, job) => {
      reads.push(n);
      if (n < 0) throw new DeadLetter('no such page');
      return `${job.group} ${n}`;
    });
    const parent = parents.job('parent', async (_, job) => {
      runs.push(job.attempt);
      const calls = range(5).map((n) => read.call({ n }));
      const results = await job.children('read', calls);
      if (job.attempt === 1) throw new RetryAfter(0);
      const [[error, last], thrown, none] = await Promise.all([
        job.children('mixed', [read.call({ n: -1 }), read.call({ n: 5 })], { returnErrors: true }),
        job.child('bad', read.call({ n: -2 })).catch((error) => error instanceof JobError && error.error),
        job.children('none', []),
      ]);
      return { results, error: [error instanceof JobError, error.reason], last, thrown, none };
    });
    for (const queue of mode === 'inline' ? [parents] : [parents, pages]) {
      await queue.create({ fairGroups: true });
      serve(t, queue, mode);
    }
    assert.deepEqual(await (await parent.send({}, { group: 'acme' })).result(), {
      results: range(5).map((n) => `acme ${n}`),
      error: [true, 'deadLettered'],
      last: 'acme 5',
      thrown: 'no such page',
      none: [],
    });
    assert.deepEqual(
      [reads.sort(), runs.slice(0, 3)],
      [
        [-1, -2, ...range(6)],
        [1, 1, 2],
      ],
    );
  });

  test(`${mode}: in a workflow, a grandchild's wake ends the waits of its ancestors, and a cancel reaches it`, async (t) => {
    const client = connect(t);
    const queue = newQueue(client);
    const leaves = new Map();
    const node = queue.job('node', ({ depth, tree }, job) => {
      if (depth > 0) return job.child('next', node.call({ depth: depth - 1, tree }));
      leaves.set(tree, client.job(job.id));
      return job.waitFor('approval');
    });
    serve(t, queue, mode);
    const workflow = client.workflow();
    workflow.step('only', [node.call({ depth: 2, tree: 'woken' })]);
    const [flow, cancelled] = [await workflow.start(), await node.send({ depth: 2, tree: 'cancelled' })];
    await until(() => leaves.size === 2);
    await leaves.get('woken').wake('yes', { name: 'approval' });
    assert.deepEqual([(await flow.wait()).state, await flow.results('only')], ['succeeded', ['yes']]);
    await cancelled.cancel();
    await assert.rejects(leaves.get('cancelled').result(), { code: 'job_cancelled' });
  });

  test(`${mode}: a list of children that changes between runs fails the job`, async (t) => {
    const queue = newQueue(connect(t));
    const leaf = queue.job('leaf', () => 1);
    const calls = [];
    const parent = queue.job('parent', (_, job) => (calls.push(leaf.call()), job.children('grows', calls)));
    serve(t, queue, mode);
    await assert.rejects((await parent.send()).result(), /"grows" had 1 children in an earlier run, and now has 2/);
  });
}

test("a timeout follows the broker's clock, and a follower hears of the wait", () =>
  withBroker({}, async (broker) => {
    const queue = broker.client().messageQueue('agents');
    const ask = queue.job('ask', (_, job) => job.waitFor('approval', { timeoutMs: 86_400_000, default: 'declined' }));
    void queue.jobWorker().run();
    const events = [];
    for await (const event of (await ask.send()).follow()) {
      if (events.push(event) && event.kind === 'wait') await broker.advance(86_400_000);
    }
    const { waits } = events.find(({ kind }) => kind === 'wait');
    assert.deepEqual([waits[0].key, waits[0].kind, events.at(-1).result], ['approval', 'wake', 'declined']);
    assert(events.some(({ kind }) => kind === 'resume'));
  }));

test('many children need two runs of their parent and one handler, also if a response is lost', async (t) => {
  let sends = 0;
  const proxy = await startProxy(t, ({ path }) => (path.endsWith('/children') && sends++ === 1 ? 'lose' : undefined));
  const queue = newQueue(connect(t, { urls: proxy.url }));
  const runs = { parent: 0, leaf: 0 };
  const leaf = queue.job('leaf', ({ n }) => (runs.leaf++, n));
  const calls = range(1_100).map((n) => leaf.call({ n }));
  const parent = queue.job('parent', (_, job) => (runs.parent++, job.children('all', calls)));
  serve(t, queue, 'broker', { concurrency: 1 });
  assert.deepEqual(await parent.sendAndWait(), range(1_100));
  assert.deepEqual([runs, sends], [{ parent: 2, leaf: 1_100 }, 3]);
});

test('a job of a FIFO queue cannot wait, and fails once', async (t) => {
  const queue = newQueue(connect(t));
  const ask = queue.job('ask', (_, job) => job.waitFor('approval').catch(() => 'caught'));
  await queue.create({ fifo: true });
  serve(t, queue);
  const handle = await ask.send({}, { group: 'a', dedupId: '1' });
  await assert.rejects(handle.result(), /cannot wait for "approval": .*standard/);
  assert.equal((await handle.status()).attempts, 1);
});

for (const hasMiddleware of [false, true]) {
  test(`result() warns once inside a handler, and not beside one (middleware: ${hasMiddleware})`, async (t) => {
    const warnings = [];
    const client = connect(t, { logger: { warn: (text) => warnings.push(text) } });
    if (hasMiddleware) client.use((_, next) => next());
    const queue = newQueue(client);
    let release;
    const leaf = queue.job('leaf', () => 1);
    const idle = queue.job('idle', () => new Promise((resolve) => (release = resolve)));
    const wait = async () => (await leaf.send()).result();
    const parent = queue.job('parent', async () => [await wait(), await leaf.sendAndWait()], { timeoutMs: 60_000 });
    serve(t, queue, 'broker', { concurrency: 4 });
    await idle.send();
    await until(() => release);
    await wait();
    assert.deepEqual(warnings, []);
    await parent.sendAndWait();
    release();
    assert.equal(warnings.length, 1);
    assert.match(warnings[0], /use job\.child/);
  });
}

const [bin, module] = ['../dist/bin.js', 'modules/parents.mjs'].map((path) =>
  fileURLToPath(new URL(path, import.meta.url)),
);

for (const [name, words, variables] of [
  ['the command', [bin, module]],
  ['--processes', [bin, module, '--processes', '1']],
  ["an application's own worker", [module], { OWN_WORKER: '1' }],
]) {
  test(`under ${name}, a suspension is no unhandled rejection, and children, charges and pauses work`, async (t) => {
    const queue = newQueue(connect(t));
    const env = { ...process.env, LANEWAY_URL: url, QUEUE: queue.name, ...variables };
    const child = spawn(process.execPath, words, { env, stdio: ['ignore', 'ignore', 'pipe'] });
    t.after(() => child.kill('SIGKILL'));
    let log = '';
    child.stderr.on('data', (text) => (log += text));
    const handle = await queue.declare('work', { maxAttempts: 1 }).send();
    await waitsFor(handle, 'first', 'second');
    await handle.wake(1, { name: 'first' });
    await waitsFor(handle, 'second');
    await handle.wake(2, { name: 'second' });
    assert.deepEqual([await handle.result(), (await handle.status()).charged], [[2, 4], 7]);
    const stubborn = await queue.declare('stubborn', { maxAttempts: 1 }).send();
    await waitsFor(stubborn, 'approval');
    await stubborn.wake(true, { name: 'approval' });
    assert.equal(await stubborn.result(), 'approved');
    assert.doesNotMatch(log, /unhandled|WARNING/);
    await queue.declare('limited').send();
    await until(async () => (await queue.info()).pauseReason === 'retry');
  });
}

test("a test's job takes the outcomes of its waits and children from its memos", async (t) => {
  const queue = newQueue(connect(t));
  const leaf = queue.job('leaf', assert.fail);
  const late = new WaitTimeout('late');
  const job = testJob({ memos: { approval: true, late, nap: null, one: [1], two: [1, 2] } });
  const waits = [job.waitFor('approval'), job.waitFor('late', { default: 0 }), job.sleep('nap', 1)];
  const children = [job.child('one', leaf.call()), job.children('two', [leaf.call(), leaf.call()])];
  assert.deepEqual(await Promise.all([...waits, ...children]), [true, 0, undefined, [1], [1, 2]]);
  await assert.rejects(job.memo('approval', assert.fail), /already used/);
  for (const misuse of [
    job.waitFor(''),
    job.waitFor('a', { timeout: 1 }),
    job.waitFor('a', { timeoutMs: NaN }),
    job.sleep('a', -1),
    job.sleep('a'),
    job.child('a', {}),
    job.children('a', leaf.call()),
  ])
    await assert.rejects(misuse, { code: 'invalid_argument' });
  const careless = queue.job('careless', (_, job) => job.waitFor('approval').catch(() => 'caught'));
  await assert.rejects(careless.run(), Suspended);
});

test('on a broker of 0.9, a wait fails only its attempt, and names the feature level', async (t) => {
  const refusal = { status: 400, body: { error: { code: 'invalid_request', message: 'unknown field `waits`' } } };
  const revive = (key, value) => (key === 'takesCosts' ? undefined : value);
  const proxy = await startProxy(t, ({ path }) => (path.endsWith('/memos') ? refusal : { revive }));
  const handler = (_, job) => job.waitFor('approval').catch(({ code }) => code);
  assert.equal(await (await start(t, handler, { urls: proxy.url })).result(), 'feature_level_too_low');
});

test('a hung call delays a suspension for five minutes', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const job = testJob();
  const ended = [];
  for (const call of [job.memo('hung', () => new Promise(() => {})), job.waitFor('approval')])
    call.catch((error) => ended.push(error.name));
  for (const [ms, expected] of [
    [0, []],
    [299_999, []],
    [1, ['Suspended', 'Suspended']],
  ]) {
    t.mock.timers.tick(ms);
    await nextTurn();
    assert.deepEqual(ended, expected);
  }
});

test('a parent whose children find no room sleeps, and leaves its handler to the jobs that free some', async (t) => {
  let isFull = true;
  const full = { status: 429, body: { error: { code: 'limit_reached', message: 'the node is full' } } };
  const proxy = await startProxy(t, ({ path }) => (path.endsWith('/children') && isFull ? full : undefined));
  const queue = newQueue(connect(t, { urls: proxy.url }));
  const leaf = queue.job('leaf', () => ((isFull = false), 'leaf'));
  const parent = queue.job('parent', (_, job) => job.child('one', leaf.call()).catch(() => 'caught'), {
    maxAttempts: 1,
  });
  serve(t, queue, 'broker', { concurrency: 1 });
  const handle = await parent.send();
  await until(() => proxy.requests.some(({ path }) => path.endsWith('/children')));
  await leaf.send();
  assert.equal(await handle.result({ timeoutMs: 60_000 }), 'leaf');
});

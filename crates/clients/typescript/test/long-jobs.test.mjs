// `job.memo`, `job.emit` and `handle.follow`.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import http from 'node:http';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

import { RetryAfter, Sleep } from 'laneway';
import { inline, record, testJob } from 'laneway/testing';

import { all, start, textOf } from './run-job.mjs';
import { NO_LEADER, connect, range, startProxy, until, url } from './support.mjs';

let queues = 0;

const isAppend = ({ path }) => path.endsWith('/append');

for (const mode of ['broker', 'inline']) {
  test(`${mode}: stored calls are skipped, and their output comes again`, async (t) => {
    const [calls, days] = [[], []];
    const handler = async (_, job) => {
      const search = (day) => (calls.push('search'), job.emit('b'), new Date(day).toISOString());
      await job.emit('<');
      const thought = await job.memo('think', async () => {
        calls.push('think');
        await job.emit('a');
        days.push(await job.memo('search', search, 0));
        await job.emit('c');
        if (job.attempt === 1) throw new RetryAfter(0);
      });
      if (job.attempt === 2) throw new RetryAfter(0);
      job.emit('>');
      return { thought };
    };
    const handle = await start(t, handler, { mode });
    const events = await all(handle.follow());
    assert.deepEqual([calls, textOf(events)], [['think', 'search', 'think'], '<abc>']);
    assert.deepEqual(days, Array(2).fill('1970-01-01T00:00:00.000Z'));
    assert.equal(textOf(events.filter(({ repeated }) => repeated)), 'babc');
    assert.deepEqual([events.at(-1).state, events.at(-1).result], ['succeeded', { thought: null }]);
    assert.equal(textOf(await all(handle.follow({ after: events.at(-4).id }))), 'c>');
    assert.deepEqual(await all(handle.follow({ after: events.at(-1).id })), []);
  });

  test(`${mode}: concurrent calls keep their own output`, async (t) => {
    const calls = [];
    const handler = async (_, job) => {
      const spell = async (word) => {
        calls.push(word);
        for (const letter of word) await job.emit(letter).then(() => nextTurn());
      };
      await Promise.all(['abc', 'xyz'].map((word) => job.memo(word, spell, word)));
      if (job.attempt === 1) throw new RetryAfter(0);
    };
    const events = await all((await start(t, handler, { mode })).follow());
    assert.deepEqual([calls, textOf(events)], [['abc', 'xyz'], 'abcxyz']);
  });

  test(`${mode}: a key is used once, unless its call failed`, async (t) => {
    const handler = async (_, job) => {
      await assert.rejects(job.memo('key', JSON.parse, '{'), SyntaxError);
      assert.equal(await job.memo('key', Number, '1'), 1);
      await assert.rejects(job.memo('key', assert.fail), /already used/);
      for (const key of ['', 'é'.repeat(129), 1, '😀'[0]])
        await assert.rejects(job.memo(key, assert.fail), /1 to 256 bytes/);
    };
    assert.equal(await (await start(t, handler, { mode, maxAttempts: 1 })).result(), null);
  });

  for (const [limit, handler] of [
    [1 << 20, (_, job) => job.memo('key', () => 'x'.repeat(1 << 20))],
    [1 << 18, (_, job) => void job.emit('x'.repeat(1 << 18))],
  ]) {
    test(`${mode}: a value beyond ${limit} bytes ends the job at once`, async (t) => {
      const [first, end, ...rest] = await all((await start(t, handler, { mode })).follow());
      assert.deepEqual([first.kind, end.state, rest], ['start', 'failed', []]);
      assert.match(end.error, new RegExp(`the limit is ${limit}`));
    });
  }

  test(`${mode}: a job of a workflow keeps its memos through a sleep`, async (t) => {
    const client = connect(t);
    const queue = client.messageQueue(`long${queues++}`);
    const work = queue.job('work', async (_, job) => {
      await job.emit(await job.memo('key', () => `slept ${job.sleeps}`));
      if (!job.sleeps) throw new Sleep(60_000);
    });
    if (mode === 'inline') t.after(inline().stop);
    else void queue.jobWorker().run();
    const workflow = client.workflow();
    workflow.step('only', [work.call({})]);
    const [{ id }] = await all((await workflow.start()).jobs('only'));
    await until(async () => (await client.job(id).status()).sleeping);
    await client.job(id).wake();
    const events = await all(client.job(id).follow());
    const runs = events.map(({ kind }) => kind).filter((kind) => kind === 'start' || kind === 'resume');
    assert.deepEqual([runs, textOf(events)], [['start', 'resume'], 'slept 0']);
  });
}

test('the methods work apart from their job, which can still be cloned and given members', async (t) => {
  const handler = async (_, job) => {
    const { memo, emit, progress, log, charge, results, add } = job;
    await emit(await memo('key', () => 'a'));
    for (const report of [progress, log, charge]) report(1);
    for (const ofWorkflow of [results, add]) await assert.rejects(ofWorkflow('step'), /not part of a workflow/);
    assert.equal(emit, job.emit);
    assert.equal(structuredClone(job).id, job.id);
    Object.assign(job, { memo: 1, emit: 2 });
    return { ...job }.memo + { ...job }.emit;
  };
  const events = await all((await start(t, handler, { mode: 'inline' })).follow());
  assert.deepEqual([textOf(events), events.at(-1).result], ['a', 3]);
});

test("a job goes on storing after it was passed to another's run", async (t) => {
  const part = connect(t)
    .messageQueue('parts')
    .job('part', (letter, job) => job.emit(letter));
  const handler = async (_, job) => {
    for (const letter of 'ab') await part.run(letter, job);
  };
  const events = await all((await start(t, handler, { maxAttempts: 1 })).follow());
  assert.deepEqual([textOf(events), events.at(-1).state], ['ab', 'succeeded']);
});

test('values share requests, and a lost response stores nothing twice', async (t) => {
  let appends = 0;
  const proxy = await startProxy(t, (request) => (isAppend(request) && appends++ === 0 ? 'lose' : undefined));
  const words = range(3_000).map((number) => `${number} `);
  const handler = (_, job) => (words.forEach((word) => job.emit(word)), job.memo('key', Number));
  const { id } = await start(t, handler, { urls: proxy.url });
  assert.equal(textOf(await all(connect(t).job(id).follow())), words.join(''));
  assert(appends <= 5 && !proxy.requests.some(({ path }) => path.endsWith('/memos')));
});

test('a handler that outruns the broker waits', async (t) => {
  let [emitted, isOpen] = [0, false];
  const proxy = await startProxy(t, (request) => (isAppend(request) && !isOpen ? NO_LEADER : undefined));
  const handler = async (_, job) => {
    for (; emitted < 12; emitted++) await job.emit('x'.repeat(200_000));
  };
  const handle = await start(t, handler, { urls: proxy.url });
  await until(() => proxy.requests.filter(isAppend).length > 3);
  assert.equal(emitted, 5);
  isOpen = true;
  assert.equal(textOf(await all(handle.follow())).length, 12 * 200_000);
});

test('output that is refused fails a job that has returned', async (t) => {
  const body = { results: [{ error: { code: 'payload_too_large', message: 'at most 64 MiB', retryable: false } }] };
  const proxy = await startProxy(t, (request) => (isAppend(request) ? { status: 200, body } : undefined));
  await assert.rejects((await start(t, (_, job) => void job.emit(1), { urls: proxy.url })).result(), /at most 64 MiB/);
});

test('a cancel stops the output, and a signal stops a follower', async (t) => {
  let reason;
  const handle = await start(t, async (_, job) => {
    await job.emit('first');
    await once(job.signal, 'abort');
    reason = await job.emit('second').catch((error) => error);
  });
  const controller = new AbortController();
  for await (const { kind } of handle.follow({ signal: controller.signal }))
    if (kind === 'output') setImmediate(() => controller.abort());
  await handle.cancel();
  const events = await all(handle.follow());
  assert.deepEqual([textOf(events), events.at(-1).state], ['first', 'cancelled']);
  await until(() => reason?.code === 'lease_lost');
});

test('a follower resumes where its stream broke', async (t) => {
  const handle = await start(t, (_, job) => [...'abcé'].forEach((letter) => job.emit(letter)));
  await handle.result();
  let requests = 0;
  const server = http.createServer(async ({ url: path, headers }, response) => {
    requests++;
    const after = headers['last-event-id'] ? `?after=${encodeURIComponent(headers['last-event-id'])}` : '';
    const text = await (await fetch(url + path + after)).text();
    const oneAndAHalfEvents = text.slice(0, text.indexOf('\n\n', text.indexOf('data:')) + 60);
    response.writeHead(200, { 'content-type': 'text/event-stream' }).end(oneAndAHalfEvents);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  const client = connect(t, { urls: `127.0.0.1:${server.address().port}` });
  assert.deepEqual(await all(client.job(handle.id).follow()), await all(handle.follow()));
  assert(requests >= 5);
  await assert.rejects(all(connect(t).job('00000000-0000-4000-8000-000000000000').follow()), { code: 'job_not_found' });
});

test('a follower goes on at another node', async (t) => {
  const handle = await start(t, (_, job) => [...'abc'].forEach((letter) => job.emit(letter)));
  await handle.result();
  const [events, asked] = [await all(handle.follow()), []];
  const startNode = async () => {
    const server = http.createServer(async ({ url: path, headers }, response) => {
      const after = headers['last-event-id'];
      if (!after) return response.end('{}');
      const isFirst = asked.push(after) === 1;
      const text = await (await fetch(`${url}${path}?after=${after}`)).text();
      response.writeHead(200, { 'content-type': 'text/event-stream' });
      if (isFirst) response.write(text.split('"c"')[0], () => server.close().closeAllConnections());
      else response.end(text);
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    t.after(() => server.close().closeAllConnections());
    return `127.0.0.1:${server.address().port}`;
  };
  const client = connect(t, { urls: [await startNode(), await startNode()] });
  assert.deepEqual(await all(client.job(handle.id).follow({ after: events[0].id })), events.slice(1));
  assert.deepEqual([asked.length, asked[0]], [2, events[0].id]);
});

test('a child process that dies keeps its memos', async (t) => {
  const name = `long${queues++}`;
  const files = ['../dist/bin.js', 'modules/agents.mjs'].map((path) => fileURLToPath(new URL(path, import.meta.url)));
  const env = { ...process.env, LANEWAY_URL: url, QUEUE: name };
  const child = spawn(process.execPath, [...files, '--processes', '1'], { env, stdio: 'ignore' });
  t.after(() => child.kill('SIGKILL'));
  const work = connect(t).messageQueue(name).job('work', assert.fail);
  const events = await all((await work.send({})).follow());
  assert.deepEqual([textOf(events), events.at(-1).result], ['ab', 1]);
});

test('following a job that nothing runs fails', async (t) => {
  t.after(record().stop);
  const handle = await connect(t).messageQueue('q').job('work', assert.fail).send({});
  await assert.rejects(all(handle.follow()), { code: 'test_mode' });
});

test('a job that a test has made needs no broker', async () => {
  const job = testJob({ memos: { known: 1 } });
  await job.emit([await job.memo('known', assert.fail), await job.memo('new', () => new Date(0).toISOString())]);
  assert.deepEqual([job.emitted, job.memos.new], [[[1, '1970-01-01T00:00:00.000Z']], '1970-01-01T00:00:00.000Z']);
  for (const number of range(9_998)) await job.memo(String(number), Number);
  await assert.rejects(job.memo('more', assert.fail), /limit of 10000/);
});

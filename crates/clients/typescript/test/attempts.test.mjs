// A job runs as often as it allows, also if deliveries or workers are lost.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { NO_LEADER, connect, range, startProxy, until } from './support.mjs';

const isStart = ({ path }) => path.endsWith('/start');
const REJECTED = {
  status: 200,
  body: { results: [{ ok: false, error: { code: 'receipt_expired', retryable: false } }] },
};

describe('attempts', { concurrency: true }, () => {
  test('only a last attempt is confirmed, between its schema and its handler, and outside its timeout', async (t) => {
    const events = [];
    const faults = [NO_LEADER, 'lose'];
    const proxy = await startProxy(t, (request) => {
      if (!isStart(request)) return undefined;
      events.push('start');
      return sleep(50, faults.shift());
    });
    const queue = connect(t, { urls: proxy.url }).messageQueue('confirmed');
    const schema = { '~standard': { validate: (value) => (events.push('schema'), { value }) } };
    const hang = () => new Promise(() => events.push('run'));
    const handle = await queue
      .job('hang', hang, { schema, maxAttempts: 2, timeoutMs: 20, backoff: { delayMs: 0 } })
      .send();
    events.length = 0;
    void queue.jobWorker().run();
    await assert.rejects(handle.result(), { error: /timed out/ });
    assert.deepEqual(events, ['schema', 'run', 'schema', 'start', 'start', 'start', 'run']);
  });

  test('a shutdown before the confirmation uses no attempt, even if a middleware hides errors', async (t) => {
    const proxy = await startProxy(t, (request) => (isStart(request) ? 'hang' : undefined));
    const queue = connect(t, { urls: proxy.url })
      .use((_, next) => next().catch(() => {}))
      .messageQueue('unconfirmed');
    const direct = connect(t).messageQueue(queue.name);
    queue.job('once', () => 'too early');
    const handle = await direct.job('once', (_, job) => job.attempt, { maxAttempts: 1 }).send();
    const worker = queue.jobWorker({ shutdownTimeoutMs: 0 });
    await Promise.all([worker.run(), until(() => proxy.requests.some(isStart)).then(worker.stop)]);
    void direct.jobWorker().run();
    assert.equal(await handle.result(), 1);
  });

  for (const mode of ['--concurrency', '--processes']) {
    test(`${mode}: a delivery whose start is rejected does not run`, async (t) => {
      let starts = 0;
      const proxy = await startProxy(t, (request) => (isStart(request) && starts++ === 0 ? REJECTED : undefined));
      const env = { ...process.env, LANEWAY_URL: proxy.url, QUEUE: `rejected${mode}` };
      const handle = await connect(t).messageQueue(env.QUEUE).declare('once', { maxAttempts: 1 }).send();
      const worker = spawn(process.execPath, ['dist/bin.js', 'test/modules/jobs.mjs', mode, '1'], {
        env,
        cwd: new URL('..', import.meta.url),
      });
      t.after(() => worker.kill('SIGKILL'));
      let log = '';
      worker.stderr.on('data', (text) => (log += text));
      await handle.result();
      worker.kill();
      await once(worker, 'close');
      assert.deepEqual([starts, log.match(/once has run/g).length], [2, 1]);
    });
  }

  test("the worker's limit holds for a job that was sent without one, and whose workers died", async (t) => {
    const client = connect(t);
    const queue = client.messageQueue('crashing');
    const crash = queue.declare('crash');
    const [plain, raised] = [await crash.send(), await crash.send(undefined, { maxAttempts: 3 })];
    const path = { id: queue.name };
    for (const attempt of range(2)) {
      const receipts = [];
      await until(async () => {
        const { messages } = await client.call('POST /v1/queues/{id}/receive', {
          path,
          body: { visibilityTimeout: 600 },
        });
        return (
          receipts.push(...messages.map(({ receipt }) => ({ receipt, delay: 0, error: `crash ${attempt}` }))) === 2
        );
      });
      await client.call('POST /v1/queues/{id}/nack', { path, body: { receipts } });
    }
    queue.job('crash', (_, job) => job.attempt, { maxAttempts: 2 });
    void queue.jobWorker().run();
    await assert.rejects(plain.result(), { error: 'no attempts left: the job allows 2' });
    assert.equal(await raised.result(), 3);
  });

  test("the worker's limit skips the workers that did not know the job", async (t) => {
    const client = connect(t);
    const queue = client.messageQueue('deployed');
    const handle = await queue.declare('new', { backoff: { delayMs: 0 } }).send();
    const path = { id: queue.name };
    let nacks = 0;
    await until(async () => {
      const body = { visibilityTimeout: 600 };
      const [message] = (await client.call('POST /v1/queues/{id}/receive', { path, body })).messages;
      if (!message) return false;
      const receipts = [{ receipt: message.receipt, error: 'unknown job "new"' }];
      await client.call('POST /v1/queues/{id}/nack', { path, body: { receipts } });
      return ++nacks === 3;
    });

    const left = [];
    const fail = (_, job) => {
      left.push(job.maxAttempts - job.attempt);
      throw new Error('boom');
    };
    queue.job('new', fail, { maxAttempts: 3 });
    void queue.jobWorker().run();
    await assert.rejects(handle.result(), { error: /boom/ });
    assert.deepEqual(left, [2, 1, 0]);
  });

  test('an only attempt outlasts an outage that cancels other jobs', async (t) => {
    const proxy = await startProxy(t, (request) => {
      // As without a quorum, the lease ends only by the worker's clock.
      request.body = request.body.replace('"visibilityTimeout":1,', '"visibilityTimeout":600,');
      request.headers['content-length'] = Buffer.byteLength(request.body);
      return request.path.endsWith('/visibility') ? NO_LEADER : undefined;
    });
    const queue = connect(t, { urls: proxy.url }).messageQueue('outage');
    let runs = 0;
    let wasCancelled = false;
    const other = queue.job('other', async (_, job) => {
      await until(() => (wasCancelled ||= job.signal.aborted));
    });
    const outlast = async () => {
      runs++;
      await other.send();
      await until(() => wasCancelled);
      return runs;
    };
    const handle = await queue.job('once', outlast, { maxAttempts: 1 }).send();
    void queue.jobWorker({ concurrency: 2, leaseSeconds: 1 }).run();
    assert.equal(await handle.result(), 1);
  });
});

// A value arrives as it was sent, or the library rejects it or warns.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isDeepStrictEqual } from 'node:util';

import fc from 'fast-check';
import { DeadLetter, InvalidRequestError, RawJson, RetryAfter } from 'laneway';
import { inline, recordTransactions } from 'laneway/testing';

import { connect, contents, createQueue } from './support.mjs';

const SEED = 20_261_229;
const BIG = 2n ** 53n + 1n;
const FOREVER = { forever: true };

class Point {
  x = 1;
}

function withWarnings(t) {
  const warnings = [];
  return { client: connect(t, { logger: { warn: (text) => warnings.push(text) } }), warnings };
}

/** Arrays and objects of `leaf`, with keys that trouble parsers. */
function nested(leaf) {
  const key = fc.oneof(fc.string(), fc.constantFrom('__proto__', 'constructor', 'data', 'isLosslessNumber'));
  return fc.letrec((tie) => ({
    value: fc.oneof(
      { maxDepth: 3 },
      leaf,
      fc.array(tie('value'), { maxLength: 3 }),
      fc.array(fc.tuple(key, tie('value')), { maxLength: 3 }).map(Object.fromEntries),
    ),
  })).value;
}

const large = fc.bigInt(2n ** 53n, 2n ** 80n).chain((n) => fc.constantFrom(n, -n));
const exact = fc.oneof(
  fc.constantFrom(null, true, false, `${BIG}`, `${BIG}n`, `:${BIG},`, '"\\', 1e21, Number.MAX_VALUE),
  fc.string({ unit: 'binary' }),
  fc.maxSafeInteger(),
  large,
  large.map(Number),
  // JavaScript writes this number and this bigint with the same digits.
  fc.constantFrom(2 ** 60, 1_152_921_504_606_847_000n),
  // Adding 0 turns -0 into 0, which equals it.
  fc.double({ noNaN: true, min: -Number.MAX_SAFE_INTEGER, max: Number.MAX_SAFE_INTEGER }).map((n) => n + 0),
);
const foreign = fc.oneof(
  fc.date(),
  fc.uint8Array(),
  fc.constantFrom(NaN, Infinity, [undefined], new Array(1), Symbol('s'), () => 1, /a/, Object(1), Object(NaN)),
  fc.constantFrom(new Map([[1, 2]]), new Set([1]), new Point(), Buffer.from('a'), new URL('http://127.0.0.1')),
  fc.constantFrom(Object.assign(new Error('lost'), { code: 1 }), { toJSON: () => 1 }, { toJSON() {} }),
);

test('an argument or result is unchanged, rejected or warned of', async (t) => {
  const property = fc.asyncProperty(nested(fc.oneof(exact, foreign)), fc.boolean(), async (value, isResult) => {
    const { client, warnings } = withWarnings(t);
    let arrived;
    const job = client.messageQueue('offline').job('job', (args) => (isResult ? { value } : void (arrived = args)));
    try {
      arrived = (await job.run(isResult ? {} : { value })) ?? arrived;
    } catch (error) {
      return error instanceof (isResult ? DeadLetter : InvalidRequestError);
    }
    return isDeepStrictEqual(arrived, { value }) === (warnings.length === 0);
  });
  await fc.assert(property, { seed: SEED, numRuns: 1_000 });
});

test('JSON values pass through the broker unchanged, without a warning', async (t) => {
  const { client, warnings } = withWarnings(t);
  const values = fc.sample(nested(exact), { seed: SEED, numRuns: 40 });
  for (const kind of ['lane', 'fifo']) {
    const { queue, send } = await createQueue(client, kind);
    await Promise.all(values.map((value) => send(value)));
    assert.deepEqual(await contents(queue), values);
  }
  const [kv, timers] = [client.kv('values'), client.timers('values')];
  await kv.put('all', values, FOREVER);
  assert.deepEqual((await kv.get('all')).value, values);
  await timers.schedule('all', values, { delayMs: 3_600_000 });
  assert.deepEqual((await timers.peek('all')).data, values);

  const queue = client.messageQueue('echo');
  const handle = await queue.job('echo', (args) => args).send(values);
  void queue.jobWorker().run();
  assert.deepEqual(await handle.result(), values);
  assert.deepEqual(warnings, []);
});

test('KV and transactions keep an integer beyond 2^53', async (t) => {
  const client = connect(t);
  await client.kv('big').put('id', new RawJson(`${BIG}`), FOREVER);
  const kv = client.kv('big');
  assert.deepEqual([(await kv.get('id')).value, (await kv.list())[0].value], [BIG, BIG]);
  assert.equal((await kv.incr('id', 2, FOREVER)).value, BIG + 2n);
  assert.equal((await kv.incr('sum', 1e18, { ...FOREVER, max: 2e18 })).value, 10n ** 18n);
  await assert.rejects(client.transaction().kvPutIfAbsent('big', 'id', 0, FOREVER).commit(), { value: BIG + 2n });

  const commits = recordTransactions(client);
  await client.transaction().send('queue', BIG).commit();
  assert.equal(commits[0].sent[0].data, BIG);
});

test("progress and a step's results keep their integers", async (t) => {
  const client = connect(t);
  const queue = client.messageQueue('big-steps');
  const resume = queue.job('resume', ({ id }, job) => {
    if (job.attempt > 1) return job.lastProgress + 2n;
    job.progress(id);
    throw new RetryAfter(0);
  });
  const plan = client.workflow();
  const after = [plan.step('first', [resume.call({ id: BIG })])];
  plan.step('second', [queue.job('join', (_, job) => job.results('first')).call()], { after });
  const flow = await plan.start();
  void queue.jobWorker().run();
  await flow.wait();
  assert.deepEqual(await flow.results('second'), [[BIG + 2n]]);
});

test('memos and output keep their integers', async (t) => {
  const queue = connect(t).messageQueue('big-memos');
  const job = queue.job('recall', async (_, job) => {
    const values = await job.memo('ids', () => [BIG + BigInt(job.attempt), 2 ** 60]);
    if (job.attempt === 1) throw new RetryAfter(0);
    await job.emit(values);
  });
  const handle = await job.send();
  void queue.jobWorker().run();
  const output = [];
  for await (const event of handle.follow()) if (event.kind === 'output') output.push(event.value);
  assert.deepEqual(output, [[BIG + 1n, 2 ** 60]]);
});

test('an integer in deep JSON is exact', async (t) => {
  const { queue, send } = await createQueue(connect(t), 'lane');
  await send(new RawJson(`${'['.repeat(20_000)}${BIG}${']'.repeat(20_000)}`));
  let [value] = await contents(queue);
  while (Array.isArray(value)) [value] = value;
  assert.equal(value, BIG);
});

test('the option bigints cannot turn rounding on', (t) => {
  connect(t, { bigints: true });
  assert.throws(() => connect(t, { bigints: false }), /integers are never rounded/);
});

test('each type that changes is warned of once, unless a schema reads it', async (t) => {
  const { client, warnings } = withWarnings(t);
  const queue = client.messageQueue('changes');
  const schema = { '~standard': { validate: ({ at }) => ({ value: new Date(at) }) } };
  assert.equal(await queue.job('schema', (at) => at.getTime(), { schema }).run({ at: new Date(7) }), 7);
  assert.deepEqual(warnings, []);

  const job = queue.job('plain', () => {});
  await job.send({ at: new Date(), absent: undefined });
  job.call({ again: new Date(), list: [undefined] });
  await queue.send(new Point());
  assert.deepEqual(
    warnings.map((text) => text.split(';')[0]),
    [
      'laneway: JSON has no Date, so the value of "at" arrives as a string',
      'laneway: JSON has no undefined, so the value of "0" arrives as null',
      'laneway: JSON has no Point, so a value arrives as plain data',
    ],
  );
  const cycle = {};
  cycle.left = cycle.right = cycle;
  await assert.rejects(queue.send(cycle), /circular/);
});

test("a job reads another language's integers exactly, also in a test", async (t) => {
  const queue = connect(t).messageQueue('unchanged');
  const echo = queue.job('echo', (args) => args);
  const text = new RawJson(`{"id": 3889108265204450030, "list":["\\\\\\":${BIG}",-${BIG},0.12345678901234568]}`);
  const value = { id: 3_889_108_265_204_450_030n, list: [`\\":${BIG}`, -BIG, 0.12345678901234568] };
  assert.deepEqual(await echo.run(text), value);
  const { sent, stop } = inline();
  await echo.send(text).finally(stop);
  assert.deepEqual(sent[0].result, value);
  void queue.jobWorker().run();
  assert.deepEqual(await (await echo.send(text)).result(), value);
});

test('a job runs with a Buffer that it restores', async (t) => {
  const { client, warnings } = withWarnings(t);
  const queue = client.messageQueue('buffer');
  const text = queue.job('text', ({ bytes }) => Buffer.from(bytes).toString());
  void queue.jobWorker().run();
  assert.equal(await (await text.send({ bytes: Buffer.from('a') })).result(), 'a');
  assert.match(warnings.join(), /JSON has no Buffer/);
});

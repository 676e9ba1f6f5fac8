// A value arrives as it was sent, or the library rejects it or warns.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isDeepStrictEqual } from 'node:util';

import fc from 'fast-check';
import { DeadLetter, InvalidRequestError, RawJson, RetryAfter } from 'laneway';
import { inline, recordTransactions } from 'laneway/testing';

import { connect, contents, createQueue, range } from './support.mjs';

const SEED = 20_261_229;
const BIG = 2n ** 53n + 1n;
const FOREVER = { forever: true };

class Point {
  x = 1;
}

function withWarnings(t, options) {
  const warnings = [];
  return { client: connect(t, { ...options, logger: { warn: (text) => warnings.push(text) } }), warnings };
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
  // Adding 0 turns -0 into 0, which equals it.
  fc.double({ noNaN: true, min: -Number.MAX_SAFE_INTEGER, max: Number.MAX_SAFE_INTEGER }).map((n) => n + 0),
);
const foreign = fc.oneof(
  large,
  fc.date(),
  fc.uint8Array(),
  fc.constantFrom(NaN, Infinity, [undefined], new Array(1), Symbol('s'), () => 1, /a/, Object(1), Object(NaN)),
  fc.constantFrom(new Map([[1, 2]]), new Set([1]), new Point(), Buffer.from('a'), new URL('http://127.0.0.1')),
  fc.constantFrom(Object.assign(new Error('lost'), { code: 1 }), { toJSON: () => 1 }, { toJSON() {} }),
);

for (const bigints of [false, true]) {
  const options = bigints ? { bigints } : {};

  test(`bigints ${bigints}: an argument or result is unchanged, rejected or warned of`, async (t) => {
    const property = fc.asyncProperty(nested(fc.oneof(exact, foreign)), fc.boolean(), async (value, isResult) => {
      const { client, warnings } = withWarnings(t, options);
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

  test(`bigints ${bigints}: JSON values pass through the broker unchanged, without a warning`, async (t) => {
    const { client, warnings } = withWarnings(t, options);
    const values = fc.sample(nested(bigints ? fc.oneof(exact, large) : exact), { seed: SEED, numRuns: 40 });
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

    const queue = client.messageQueue(`echo-${bigints}`);
    const handle = await queue.job('echo', (args) => args).send(values);
    void queue.jobWorker().run();
    assert.deepEqual(await handle.result(), values);
    assert.deepEqual(warnings, []);
  });
}

test('an integer beyond 2^53 is exact with bigints, and otherwise rounded with one warning', async (t) => {
  const { client, warnings } = withWarnings(t);
  await client.kv('big').put('id', new RawJson(`${BIG}`), FOREVER);
  for (const n of range(2)) assert.equal((await client.kv('big').get('id')).value, 2 ** 53, `read ${n}`);
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], /was rounded.*bigints: true/);

  const exactClient = connect(t, { bigints: true });
  const kv = exactClient.kv('big');
  assert.deepEqual([(await kv.get('id')).value, (await kv.list())[0].value], [BIG, BIG]);
  assert.equal((await kv.incr('id', 2, FOREVER)).value, BIG + 2n);
  await assert.rejects(exactClient.transaction().kvPutIfAbsent('big', 'id', 0, FOREVER).commit(), { value: BIG + 2n });

  const commits = recordTransactions(exactClient);
  await exactClient.transaction().send('queue', BIG).commit();
  assert.equal(commits[0].sent[0].data, BIG);
});

test("progress and a step's results keep their integers", async (t) => {
  const client = connect(t, { bigints: true });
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

test('JSON that is too deep for the exact parser still arrives, with a warning', async (t) => {
  const { client, warnings } = withWarnings(t, { bigints: true });
  const { queue, send } = await createQueue(client, 'lane');
  await send(new RawJson(`${'['.repeat(20_000)}${BIG}${']'.repeat(20_000)}`));
  assert.equal((await contents(queue)).length, 1);
  assert.match(warnings.join(), /nested too deeply/);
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

test('a job cannot read an integer that would change', async (t) => {
  const client = connect(t);
  const queue = client.messageQueue('unchanged');
  const echo = queue.job('echo', (args) => args);
  const kept = [2 ** 60, -1e18, 0.12345678901234568, '":3889108265204450030'];
  assert.deepEqual(await echo.run(kept), kept);
  const id = new RawJson('{"id": 3889108265204450030}');
  await assert.rejects(echo.run(id), DeadLetter);
  const mode = inline();
  await assert.rejects(echo.send(id).finally(mode.stop), DeadLetter);

  const plan = client.workflow();
  const after = [plan.step('first', [queue.job('id', () => id).call()])];
  plan.step('second', [queue.job('join', (_, job) => job.results('first')).call()], { after });
  const flow = await plan.start();
  void queue.jobWorker().run();
  await assert.rejects((await echo.send(id)).result(), { error: /invalid arguments.*bigints: true/ });
  await flow.wait();
  assert.match((await flow.jobs('second').next()).value.error, /invalid results.*bigints: true/);
});

test('a job runs with a Buffer that it restores, and with a large integer that it does not read', async (t) => {
  const { client, warnings } = withWarnings(t);
  const queue = client.messageQueue('unread');
  const text = queue.job('text', ({ bytes }) => Buffer.from(bytes).toString());
  const pick = queue.job('pick', (args) => args.list[args.at]);
  const args = (at) => new RawJson(`{"at":${at},"ns":${BIG},"list":["\\\\\\":${BIG}",-${BIG}]}`);
  void queue.jobWorker().run();
  assert.equal(await (await text.send({ bytes: Buffer.from('a') })).result(), 'a');
  assert.match(warnings.join(), /JSON has no Buffer/);
  assert.equal(await (await pick.send(args(0))).result(), `\\":${BIG}`);
  await assert.rejects((await pick.send(args(1))).result(), { error: /bigints: true/ });
  await assert.rejects(pick.run(new RawJson(`${BIG}`)), DeadLetter);
  assert.equal((await queue.job('replace', (given) => Object.assign(given, { ns: 1, list: [] })).run(args(0))).ns, 1);
});

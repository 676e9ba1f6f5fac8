// A memo's call beside others, its failures and its value.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';

import { RetryAfter } from 'laneway';
import { testJob } from 'laneway/testing';

import { all, newQueue, serve, start, textOf } from './run-job.mjs';
import { connect, until } from './support.mjs';

const never = () => new Promise(() => {});
const turns = async (count) => count && (await nextTurn(), turns(count - 1));

class Receipt {
  id = 'secret';
}

for (const mode of ['broker', 'inline']) {
  test(`${mode}: a run that fails first stores its calls in flight, and starts no more`, async (t) => {
    const calls = [];
    const handler = async (_, job) => {
      let hasFailed = false;
      const slow = async () => {
        calls.push('slow');
        await until(() => hasFailed);
        await turns(20);
        return job.memo('nested', () => calls.push('nested'));
      };
      const flaky = () => {
        hasFailed = true;
        if (job.attempt < 3) throw new RetryAfter(0);
      };
      const branch = async () => [await job.memo('slow', slow), await job.memo('next', () => job.attempt > 1)];
      return (await Promise.all([branch(), job.memo('flaky', flaky)]))[0];
    };
    const result = await (await start(t, handler, { mode })).result();
    assert.deepEqual({ result, calls }, { result: [2, true], calls: ['slow', 'nested'] });
  });

  test(`${mode}: a run that succeeds does not wait for a call that it has given up`, async (t) => {
    const handler = (_, job) => Promise.race([job.memo('hung', never), job.memo('quick', () => 'quick')]);
    assert.equal(await (await start(t, handler, { mode })).result(), 'quick');
  });

  test(`${mode}: a failed call's output is taken back`, async (t) => {
    let late;
    const handler = async (_, job) => {
      const stream = async (breaks) => {
        await job.emit('The sky ');
        if (!breaks) return job.emit('is blue.');
        late = turns(5).then(() => job.emit('late'));
        throw new Error('the stream broke');
      };
      await job.emit('<');
      await job.memo('answer', stream, true).catch(() => job.memo('answer', stream, false));
      await late;
      await job.emit('>');
    };
    assert.equal(textOf(await all((await start(t, handler, { mode })).follow())), '<The sky is blue.>');
  });

  test(`${mode}: a second try of a call gets the memos inside it, and a later run the same text`, async (t) => {
    const calls = [];
    const handler = async (_, job) => {
      const spell = async (letter, delay) => (calls.push(letter), await turns(delay), job.emit(letter));
      const inner = async (fails) => {
        await job.memo('a', spell, 'a', 0);
        await Promise.all([job.memo('b', spell, 'b', 20), fails && Promise.reject(new Error('broke'))]);
      };
      await job.memo('outer', () => job.memo('inner', inner, true).catch(() => job.memo('inner', inner, false)));
      if (job.attempt === 1) throw new RetryAfter(0);
    };
    const events = await all((await start(t, handler, { mode, maxAttempts: 2 })).follow());
    assert.deepEqual([calls, textOf(events), events.at(-1).state], [['a', 'b'], 'ab', 'succeeded']);
  });

  test(`${mode}: a timeout frees the key, and the call that runs on changes nothing`, async (t) => {
    const handler = async (_, job) => {
      let resume;
      const hung = async () => {
        await job.emit('hung');
        await job.memo('nested', () => new Promise((resolve) => (resume = resolve)));
      };
      await assert.rejects(job.memo({ key: 'ask', timeoutMs: 200 }, hung), { code: 'memo_timeout' });
      resume('old');
      await turns(5);
      const again = async () => (await job.emit('answer'), job.memo('nested', () => 'new'));
      return job.memo({ key: 'ask', timeoutMs: 60_000 }, again);
    };
    const events = await all((await start(t, handler, { mode, maxAttempts: 1 })).follow());
    assert.deepEqual([textOf(events), events.at(-1).result], ['answer', 'new']);
  });

  for (const [type, value] of [
    ['Date', { at: new Date(0) }],
    ['Receipt', [new Receipt()]],
    ['Buffer', Buffer.from('secret')],
    ['function', { refund() {} }],
    ['Map', { prices: new Map([['secret', 1]]) }],
    ['NaN', NaN],
  ]) {
    test(`${mode}: a memo with a ${type} fails its job once, even if the handler catches that`, async (t) => {
      let calls = 0;
      const handler = async (_, job) => {
        for (let tries = 0; tries < 2; tries++) await job.memo('charge', () => (calls++, value)).catch(() => {});
      };
      const end = (await all((await start(t, handler, { mode })).follow())).at(-1);
      assert.deepEqual([end.state, calls], ['failed', 1]);
      assert.match(end.error, new RegExp(`^the memo "charge" .*${type}.*return plain JSON`));
      assert.doesNotMatch(end.error, /secret/);
    });
  }
}

test('a replay does not repeat a call whose value JSON has changed', async (t) => {
  let calls = 0;
  const handle = await start(t, (_, job) => job.memo('charge', () => (calls++, new Date(0))));
  await assert.rejects(handle.result(), { code: 'job_failed' });
  const client = connect(t);
  await client.messageQueue((await handle.status()).queue).replay(handle.id);
  await until(async () => (await handle.status()).state === 'succeeded');
  assert.deepEqual([await handle.result(), calls], ['1970-01-01T00:00:00.000Z', 1]);
});

test('an emoji that two values split is whole for a follower, also inside a memo', async (t) => {
  const handle = await start(t, (_, job) => job.memo('say', () => '😀'.split('').forEach((half) => job.emit(half))));
  assert.equal(textOf(await all(handle.follow())), '😀');
});

test('a call that still runs keeps its key, and the error names the timeout', async () => {
  const job = testJob();
  void job.memo('ask', never);
  await assert.rejects(job.memo('ask', assert.fail), /already used.*timeoutMs/);
  for (const options of [{ key: 'a', timeoutMs: 0 }, { key: 'a', timeout: 1 }, { timeoutMs: 1 }, null])
    await assert.rejects(job.memo(options, assert.fail), { code: 'invalid_argument' });
  assert.deepEqual(await job.memo('nothing', () => [undefined, { absent: undefined }]), [null, {}]);
});

test('a value that the broker refuses fails its job once, and no job that shares the request', async (t) => {
  const queue = newQueue(connect(t));
  let [started, open] = [0, undefined];
  const gate = new Promise((resolve) => (open = resolve));
  const work = queue.job('work', ({ key }, job) =>
    job.memo('value', async () => (started++, await gate, { [key]: 1 })),
  );
  const bad = queue.job('bad', (_, job) => work.run({ key: '$serde_json::private::RawValue' }, job));
  const handles = [await work.send({ key: 'plain' }), await bad.send()];
  serve(t, queue, 'broker', { concurrency: 2 });
  await until(() => started === 2);
  open();
  assert.deepEqual(await handles[0].result(), { plain: 1 });
  await assert.rejects(handles[1].result(), /the broker refuses a memo or an emitted value/);
  assert.equal(started, 2);
});

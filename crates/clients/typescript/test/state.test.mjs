import assert from 'node:assert/strict';
import { test } from 'node:test';

import { ConditionError, InvalidRequestError, LockLostError, OutcomeUnknownError } from 'laneway';

import { connect, contents, drain, range, startProxy, until } from './support.mjs';

const TTL = { ttlMs: 600_000 };

test('KV writes follow their conditions', async (t) => {
  const kv = connect(t).kv('conditions');
  const { version } = await kv.put('a/1', null, TTL);
  assert.deepEqual(await kv.putIfAbsent('a/1', 2, TTL), { applied: false, reason: 'exists', value: null, version });
  assert((await kv.put('a/1', [3], { forever: true, expect: version })).applied);
  assert.equal((await kv.delete('a/1', { expect: version })).reason, 'version');
  for (const sum of [2, 4, 4]) assert.equal((await kv.incr('b', 2, { ...TTL, max: 5 })).value, sum);
  assert.deepEqual(await kv.list('a/'), [{ ...(await kv.get('a/1')), value: [3], expiresAt: undefined }]);
  assert((await kv.get('b')).expiresAt > new Date() && (await kv.delete('b')).applied && !(await kv.get('b')));
  await assert.rejects(kv.put('a', 1, {}), { constructor: InvalidRequestError, message: /exactly one of ttlSeconds/ });
  await assert.rejects(kv.put('a', 1, { ...TTL, expect: null }), InvalidRequestError);
});

test('a wait returns the keys that have changed', async (t) => {
  const kv = connect(t).kv('waits');
  assert.equal((await kv.wait({ a: 0 }, { timeoutMs: 10 })).size, 0);
  const [changed, { version }] = await Promise.all([kv.wait({ a: 0, b: 0 }), kv.put('a', [1], TTL)]);
  assert.deepEqual([...changed], [['a', await kv.get('a')]]);
  await kv.delete('a');
  assert.deepEqual([...(await kv.wait({ a: version }))], [['a', undefined]]);
});

test('reads go on past the size of a response', async (t) => {
  const [kv, keys] = [connect(t).kv('large'), range(80).map((number) => `${number + 10}`)];
  for (const key of keys) await kv.put(key, 'x'.repeat(65_000), TTL);
  assert.deepEqual([...(await kv.getMany([...keys, 'absent'])).keys()], keys);
  const listed = (await kv.list('', { after: '10', limit: 78 })).map(({ key }) => key);
  assert.deepEqual(listed, keys.slice(1, 79));
});

test('after a lost response, only what is safe is repeated', async (t) => {
  const faults = [];
  const client = connect(t, { urls: (await startProxy(t, () => faults.pop())).url });
  const lose = (call) => faults.push('lose') && call();
  for (const call of [
    () => client.kv('lost').incr('n', 1, TTL),
    () => client.transaction().kvIncr('lost', 'n', 1, TTL).commit(),
  ]) {
    await assert.rejects(lose(call), { constructor: OutcomeUnknownError, retryable: false });
  }
  assert.equal((await lose(() => client.kv('lost').get('n'))).value, 2);
  const permit = await lose(() => client.lock('lost').acquire(TTL));
  await lose(() => permit.renew());
  assert((await lose(() => permit.release())) && (await client.lock('lost').acquire(TTL)));
});

test('a guard follows renewals until the lock is lost', async (t) => {
  const client = connect(t);
  const lock = client.lock('guarded', { limit: 2 });
  const [other, permit] = [await lock.acquire(TTL), await lock.acquire(TTL)];
  const commit = () => client.transaction().send('guarded', 1).kvIncr('guarded', 'n', 1, TTL).guard(permit).commit();
  assert.equal(await lock.acquire(TTL), undefined);
  // These are renewals that the two permits have not heard of.
  for (const { owner } of [other, permit]) await (await lock.acquire({ ...TTL, owner })).renew();
  await commit();
  assert(permit.held && (await other.release()));
  await client.kv('queen-locks').delete('guarded#1');
  await assert.rejects(commit(), LockLostError);
  await assert.rejects(permit.renew(), LockLostError);
  assert.deepEqual(
    [(await client.kv('guarded').get('n')).value, permit.held, await permit.release()],
    [1, false, false],
  );
  const short = await lock.acquire({ ttlMs: 1 });
  assert(short.token > other.token);
  await until(() => !short.held);
});

test('a failed condition rolls back the ack, the writes, the timers and the push', async (t) => {
  const client = connect(t);
  const [orders, failures] = [client.laneQueue('orders'), []];
  for (const id of ['a', 'a', 'b']) await orders.send(id);
  await drain(orders, async (order) => {
    const commit = client
      .transaction()
      .ack(order)
      .kvPut('orders', 'last', order.data, TTL)
      .kvDelete('orders', 'absent')
      .kvPutIfAbsent('orders', order.data, true, TTL)
      .schedule('reminders', order.data, 1, { delayMs: 600_000 })
      .cancelTimer('reminders', order.data === 'a' ? 'b' : 'a')
      .send('receipts', order.data)
      .commit();
    await commit.catch((error) => failures.push(error.constructor, error.key, error.reason, error.value));
  });
  assert.deepEqual(failures, [ConditionError, 'a', 'exists', true]);
  assert.equal((await client.timers('reminders').list()).map(({ key }) => key).join(), 'b');
  assert.deepEqual(await contents(client.laneQueue('receipts')), ['a', 'b']);
});

test('a timer can be read, cancelled and replaced, and fires', async (t) => {
  const client = connect(t);
  const [timers, key, fired] = [client.timers('later'), 'a/? é', []];
  for (const each of [key, 'b']) await timers.schedule(each, [each], { delayMs: 600_000, lane: 'x' });
  assert.deepEqual(await timers.peek('b'), { ...(await timers.list({ after: key }))[0], lane: 'x', data: ['b'] });
  assert.deepEqual([await timers.cancel('b'), await timers.cancel('b')], [true, false]);
  assert.deepEqual((await timers.peek(key)).data, [key]);
  const id = await timers.schedule(key, 'now', { delayMs: 10 });
  await until(async () => !(await timers.peek(key)));
  await drain(client.laneQueue('later'), (message) => fired.push(message.id, message.data));
  assert.deepEqual(fired, [id, 'now']);
});

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { connect, createQueue, until } from './support.mjs';

test('one group is limited, paused and purged', async (t) => {
  const { queue } = await createQueue(connect(t), 'standard');
  const acme = queue.group('acme');
  await acme.limit({ maxInFlight: 2, rate: { count: 50, perSeconds: 1 } });
  const limit = { maxInFlight: 2, rate: { count: 50, per: 1, burst: 0 } };
  assert.deepEqual((await queue.info()).groupLimits, { acme: limit });
  await acme.pause({ durationMs: 3_600_000 });
  for (const group of ['acme', 'acme', 'other']) await queue.send(group, { group });
  const done = [];
  void queue.worker(({ data }) => void done.push(data)).run();
  await until(() => done.length === 1);
  assert.equal(await acme.purgeWaiting(), 2);
  await queue.send('resumed', { group: 'acme' });
  await acme.resume();
  await until(() => done.length === 2);
  assert.deepEqual(done, ['other', 'resumed']);
});

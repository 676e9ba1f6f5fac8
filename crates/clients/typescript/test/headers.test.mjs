import assert from 'node:assert/strict';
import { test } from 'node:test';

import { connect, createQueue, until } from './support.mjs';

test("a lane's handlers get its headers without middleware, and the payload as it was sent", async (t) => {
  const client = connect(t);
  const { queue } = await createQueue(client, 'lane');
  const [payload, headers] = [
    { headers: { tenant: 'b' }, payload: 1 },
    { tenant: 'a', job: 'import' },
  ];
  const items = [{ payload, headers }, { payload }].map((item) => ({ queue: queue.name, ...item }));
  await client.call('POST /api/v1/push', { body: { items } });
  const [single, batched] = [[], []];
  void queue.worker((message) => single.push(message), { group: 'single' }).run();
  void queue.batchWorker((messages) => batched.push(...messages), { group: 'batched', size: 2 }).run();
  await until(() => single.length + batched.length === 4);
  for (const messages of [single, batched]) {
    assert.deepEqual(
      messages.map(({ data, attributes }) => [data, attributes]),
      [
        [payload, headers],
        [payload, {}],
      ],
    );
  }
});

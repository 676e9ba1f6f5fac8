// Finding and replaying a message by the id that its send returned.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { DeadLetter } from 'laneway';

import { connect, createQueue, drain, until } from './support.mjs';

for (const kind of ['lane', 'standard']) {
  test(`${kind}: the id of a send finds and replays a dead letter`, async (t) => {
    const client = connect(t);
    const { queue, send } = await createQueue(client, kind);
    const { id } = await send({ order: 7 });
    assert.equal((await queue.findMessage(id)).state, 'waiting');
    await drain(queue, () => {
      throw new DeadLetter('no such customer');
    });
    await until(async () => (await client.findMessage(id)).state === 'deadLetter');
    const found = await queue.findMessage(id);
    assert.equal(found.body, '{"order":7}');
    assert.match(found.error, /no such customer/);
    assert.equal(await queue.replay(id), 1);
    assert.equal((await queue.findMessage(id)).state, kind === 'lane' ? 'settled' : 'waiting');
  });
}

test('an unknown id finds nothing, and a malformed one fails', async (t) => {
  const client = connect(t);
  assert.equal(await client.findMessage('019b5a3c-7d10-7c55-9e0a-3f1b6c2d8e47'), undefined);
  await assert.rejects(client.findMessage('17'), /UUID/);
});

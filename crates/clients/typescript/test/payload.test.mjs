import assert from 'node:assert/strict';
import { test } from 'node:test';

import { DeadLetter, InvalidRequestError, RawJson } from 'laneway';

import { connect, contents, createQueue, drain, until } from './support.mjs';

const TEXTS = [
  '{"id":1234567890123456789}',
  '-9007199254740993',
  'null',
  '[ 1.10, 1e400,\n"\\u00e9é😀" ]',
  '{"data":"}\\",\\\\","data":[{"data":{}}]}',
  '"\\"data\\":"',
  '['.repeat(10_000) + ']'.repeat(10_000),
];

for (const kind of ['lane', 'fifo']) {
  test(`${kind}: body is the exact text, also when it is sent on and dead-lettered`, async (t) => {
    const client = connect(t);
    const [input, output] = [await createQueue(client, kind), await createQueue(client, kind)];
    await Promise.all(TEXTS.map((text) => input.send(new RawJson(text))));
    await drain(input.queue, (message) => {
      const payload = new RawJson(message.body);
      return kind === 'lane'
        ? client.transaction().ack(message).send(output.queue, payload).commit()
        : output.send(payload);
    });
    const bodies = [];
    await drain(output.queue, ({ body }) => {
      bodies.push(body);
      throw new DeadLetter('rejected');
    });
    assert.deepEqual(bodies, TEXTS);
    await until(async () => (await output.queue.deadLetters()).length === TEXTS.length);
    assert.deepEqual((await output.queue.deadLetters()).map(({ body }) => body).sort(), TEXTS.toSorted());
  });

  test(`${kind}: values that JSON would lose are rejected`, async (t) => {
    const { queue, send } = await createQueue(connect(t), kind);
    for (const value of [Promise.resolve(1), new Map([[1, 2]]), new Set([1]), new Error('x'), NaN, Infinity]) {
      await assert.rejects(send(value), InvalidRequestError);
      await assert.rejects(send({ nested: [value] }), InvalidRequestError);
    }
    await assert.rejects(send({ nested: new RawJson('1') }), /whole payload/);
    await send([null, {}, new (class {})(), { absent: undefined }, new Date(0)]);
    assert.deepEqual(await contents(queue), [[null, {}, {}, {}, '1970-01-01T00:00:00.000Z']]);
  });
}

test('RawJson takes only the text of one JSON value', () => {
  for (const text of ['1},{"queue":"other","payload":2', '', 'text', '"\ud800"', 1]) {
    assert.throws(() => new RawJson(text), InvalidRequestError);
  }
});

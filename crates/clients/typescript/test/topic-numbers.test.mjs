import assert from 'node:assert/strict';
import { test } from 'node:test';

import { InvalidRequestError } from 'laneway';

import { connect, createQueue, drain, startProxy, until } from './support.mjs';

test('a numeric filter matches attributes that are numbers', async (t) => {
  const proxy = await startProxy(t);
  const client = connect(t, { urls: proxy.url });
  const { queue } = await createQueue(client, 'standard');
  const topic = client.topic('prices');
  await topic.create();
  await topic.subscribe({ queue, raw: true, filter: { price: [{ numeric: ['>', 100] }] } });
  await topic.publish('text', { attributes: { price: '120' } });
  assert.doesNotMatch(proxy.requests.at(-1).body, /numberAttributes/);
  await topic.publish('cheap', { attributes: { price: 99 } });
  await assert.rejects(topic.publish('no number', { attributes: { price: NaN } }), InvalidRequestError);
  await topic.publish('dear', { attributes: { price: 120.5, id: 2n ** 53n + 1n, currency: 'EUR' } });

  await until(async () => (await queue.info()).approximate.visible > 0);
  const received = [];
  await drain(queue, ({ data, attributes }) => received.push([data, attributes]));
  assert.deepEqual(received, [['dear', { price: '120.5', id: '9007199254740993', currency: 'EUR' }]]);
});

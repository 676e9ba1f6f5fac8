import assert from 'node:assert/strict';
import { test } from 'node:test';

import { connect, createQueue, drain, startProxy, until } from './support.mjs';

class Declined extends Error {}

function render({ attempt }) {
  if (attempt === 1) throw new TypeError('template');
  throw new Declined(`\ud800${'x'.repeat(100_000)}`, { cause: new Error('the cause') });
}

async function deadLetterOf(client, kind, attempts) {
  const { queue, send } = await createQueue(client, kind, attempts);
  await send(1);
  await drain(queue, render);
  await until(async () => (await queue.deadLetters()).length > 0);
  return (await queue.deadLetters())[0];
}

for (const kind of ['lane', 'fifo', 'standard']) {
  test(`${kind}: a dead letter has each failure and the last stack`, async (t) => {
    const [first, last] = (await deadLetterOf(connect(t), kind, 2)).failures;
    assert.deepEqual([first.attempt, first.errorClass, first.stack], [1, 'TypeError', undefined]);
    assert.match(first.error, /template/);
    assert.deepEqual([last.attempt, last.errorClass, last.expired], [2, 'Declined', false]);
    assert.match(last.stack, /the cause[^]*render/);
    assert(first.at <= last.at && Buffer.byteLength(last.stack) <= 4096);
  });
}

for (const [kind, status] of Object.entries({ standard: 400, lane: 413 })) {
  test(`${kind}: a failure is reported when the broker refuses its details`, async (t) => {
    const refusal = { status, body: { error: { code: 'invalid_request', message: 'refused' } } };
    const proxy = await startProxy(t, ({ body }) => (body.includes('errorClass') ? refusal : undefined));
    const { error, failures } = await deadLetterOf(connect(t, { urls: proxy.url }), kind, 1);
    assert.match(error, /template/);
    assert.deepEqual([failures.length, failures[0].errorClass], [1, undefined]);
  });
}

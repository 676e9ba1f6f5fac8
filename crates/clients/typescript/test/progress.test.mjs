import assert from 'node:assert/strict';
import { test } from 'node:test';

import { MessageSource } from '../dist/worker/message-source.js';

const batchOf = (delivery) => ({ deliveries: [delivery], confirmed: 0, completed: 0 });
const failure = (batch) => ({ batch, from: 0, to: 0, ending: { action: 'fail', error: 'failed' } });

/** A job has newer progress than its renewal, which reaches the broker only at `arrive()`. */
function startLateRenewal(t) {
  const state = { now: 0, stored: undefined };
  t.mock.method(performance, 'now', () => state.now);
  let release;
  const request = async (_, { body }) => {
    const { receipts } = typeof body === 'string' ? JSON.parse(body) : body;
    if (receipts[0].progress === 1) await new Promise((resolve) => (release = resolve));
    state.stored = receipts[0].progress ?? state.stored;
    return { results: receipts.map(() => ({ ok: true })) };
  };
  const source = new MessageSource({ request }, 'q', 30, 1);
  const batch = batchOf({ receipt: 'job', progress: '1' });
  const renewal = source.renew([batch], 0);
  batch.deliveries[0].progress = '2';
  return { state, source, batch, arrive: () => (release(), renewal) };
}

for (const overtaker of ['the failure', 'another renewal']) {
  test(`the last progress is kept when ${overtaker} overtakes a renewal, and no other message waits`, async (t) => {
    const { state, source, batch, arrive } = startLateRenewal(t);
    if (overtaker === 'another renewal') await source.renew([batch], 1);
    assert.deepEqual(await source.settle([batch, batchOf({ receipt: 'other' })].map(failure)), ['retry', 'ok']);
    await arrive();
    assert.deepEqual(await source.settle([failure(batch)]), ['ok']);
    assert.equal(state.stored, 2);
  });
}

test('a failure stops waiting for a renewal that hangs', async (t) => {
  const { state, source, batch } = startLateRenewal(t);
  state.now = 5_000;
  assert.deepEqual(await source.settle([failure(batch)]), ['ok']);
  assert.equal(state.stored, 2);
});

for (const [failures, verdicts, kept] of [
  [1, ['retry', 'ok'], 2],
  [Infinity, ['retry', 'retry', 'retry', 'ok'], undefined],
]) {
  test(`an outcome waits a few retries for its last progress, whose request fails ${failures} times`, async () => {
    let [requests, stored] = [0, undefined];
    const request = async (route, { body }) => {
      if (route.endsWith('/visibility')) {
        if (requests++ < failures) throw new Error('reset');
        stored = JSON.parse(body).receipts[0].progress;
      }
      return { results: [{ ok: true }, { ok: true }] };
    };
    const source = new MessageSource({ request }, 'q', 30, 1);
    const batches = [{ receipt: 'job', progress: '2', progressFailures: 0 }, { receipt: 'other' }].map(batchOf);
    for (const verdict of verdicts) assert.deepEqual(await source.settle(batches.map(failure)), [verdict, 'ok']);
    assert.equal(stored, kept);
  });
}

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { Prefetch } from '../dist/worker/prefetch.js';

/** The sizes of the first two receives of ten idle handlers. */
function receives({ handlerMs, receiveMs, mayPrefetch = false }) {
  const prefetch = new Prefetch(10, 100, undefined);
  prefetch.noteReceived(1, 1, false, mayPrefetch);
  prefetch.noteHandled(handlerMs);
  prefetch.noteReceiveTime(receiveMs);
  const first = prefetch.next(0, 0, []);
  return [first, prefetch.next(0, 0, [first])];
}

test('slow handlers start one at a time, unless that would leave them idle', () => {
  assert.deepEqual(receives({ handlerMs: 20, receiveMs: 1 }), [1, 0]);
  assert.deepEqual(receives({ handlerMs: 5, receiveMs: 1 }), [10, 0]);
  assert.deepEqual(receives({ handlerMs: 1000, receiveMs: 10 }), [10, 0]);
  assert.deepEqual(receives({ handlerMs: 20, receiveMs: 1, mayPrefetch: true }), [10, 0]);
});

test('a single handler of a standard queue makes one receive at a time', () => {
  for (const [concurrency, ordered, second] of [
    [1, false, 0],
    [1, true, 100],
    [2, false, 100],
  ]) {
    const prefetch = new Prefetch(concurrency, 100, 500);
    prefetch.noteReceived(1, 1, ordered, true);
    assert.deepEqual([prefetch.next(1, 1, []), prefetch.next(1, 1, [100])], [100, second]);
  }
});

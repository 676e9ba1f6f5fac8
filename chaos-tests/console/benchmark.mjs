// Times the console's largest views on three nodes, and pushes meanwhile. Needs only Node.js.
//
//   node chaos-tests/console/benchmark.mjs target/release/laneway [SCALE]

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';

import { Cluster, until } from './cluster.mjs';
import { laneWorker, messageWorker } from './workers.mjs';

const [binary, scale = '1'] = process.argv.slice(2);
const [queues, lanes, dead] = [2000, 100_000, 50_000].map((count) => Math.ceil((count * Number(scale)) / 100) * 100);
const cluster = await new Cluster().start(binary);

/**
 * @param {number} count
 * @param {(payloads: {n: number}[]) => Promise<unknown>} send
 */
async function inBatches(count, send) {
  for (let at = 0; at < count; at += 100) await send(Array.from({ length: 100 }, (_, n) => ({ n: at + n, text: 'x'.repeat(200) })));
}

/** @param {() => Promise<unknown>} run */
async function timed(run) {
  const started = performance.now();
  await run();
  return Math.round(performance.now() - started);
}

/** @param {() => Promise<unknown>} load */
async function measure(load) {
  const [loads, pushes] = /** @type {number[][]} */ ([[], []]);
  const loadAll = async () => {
    while (loads.length < 5) loads.push(await timed(load));
  };
  const pushMeanwhile = async () => {
    const push = () => cluster.api('/api/v1/push', { items: [{ queue: 'probe', partition: `${pushes.length % 16}`, payload: 1 }] });
    while (loads.length < 5) pushes.push(await timed(push));
  };
  await Promise.all([loadAll(), pushMeanwhile()]);
  const spread = (/** @type {number[]} */ ms) => `${ms.sort((a, b) => a - b)[ms.length >> 1]} / ${ms.at(-1)}`;
  return [spread(loads), spread(pushes)];
}

// The failing queue has one lane per dead letter.
console.log(`loading ${queues} queues, one queue of ${lanes} lanes, and ${dead} dead letters each in a lane queue and a message queue`);
await Promise.all([
  inBatches(dead, (await laneWorker(cluster, 'orders', 'card declined')).fail),
  inBatches(dead, (await messageWorker(cluster, 'emails', 'mailbox unavailable')).fail),
  inBatches(lanes, (payloads) => cluster.api('/api/v1/push', { items: payloads.map((payload) => ({ queue: 'wide', partition: `lane-${payload.n}`, payload })) })),
  inBatches(queues, (payloads) => cluster.api('/api/v1/push', { items: payloads.map((payload) => ({ queue: `queue-${payload.n}`, payload })) })),
]);
await until(async () => (await cluster.api('/v1/dead-letters')).deadLetters === 2 * dead);

console.log('| View | Load, median / max ms | Push, median / max ms |\n| --- | --- | --- |');
console.log(`| none | | ${(await measure(() => sleep(200)))[1]} |`);
for (const view of ['overview', 'queues', 'queue?kind=lane&queue=wide', 'dead-letters', 'letters?kind=lane&queue=orders', 'letters?kind=message&queue=emails-dlq']) {
  const figures = await measure(async () => {
    const response = await fetch(`${cluster.url}/console/views/${view}`, { headers: { authorization: `Bearer ${cluster.token}` } });
    assert.match(await response.text(), /<tr data-key|class="message"/);
  });
  console.log(`| \`${view}\` | ${figures.join(' | ')} |`);
}
process.exit(0);

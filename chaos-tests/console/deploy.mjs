// A bad deploy: jobs fail with errors that differ by a request id.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';

import { MARKUP } from './browser.mjs';
import { until } from './cluster.mjs';

/**
 * @param {import('./cluster.mjs').Cluster} cluster
 * @param {import('./browser.mjs').Tab} tab
 */
export async function badDeploy(cluster, tab) {
  const path = '/v1/queues/name:billing';
  const pattern = `HTTP 503 for request * ${MARKUP}`;
  await cluster.api('/v1/queues', { name: 'billing-dead' });
  await cluster.api('/v1/queues', { name: 'billing', redrive: { deadLetterQueue: 'name:billing-dead', maxReceiveCount: 10 } });
  const send = (/** @type {string} */ job, /** @type {number} */ length, options = {}) =>
    cluster.api(`${path}/messages`, { messages: Array.from({ length }, () => ({ body: '{}', attributes: { job }, keep: 3600, ...options })) });
  const fail = async (/** @type {number} */ count, /** @type {string} */ error) => {
    for (let n = 0; n < count; n++) {
      const { receipt } = await until(async () => (await cluster.api(`${path}/receive`, { waitTime: 5 })).messages[0]);
      await cluster.api(`${path}/nack`, { receipts: [{ receipt, delay: 3600, error: error.replace('*', randomUUID()) }] });
    }
  };
  await send('report', 2, { delay: 3600 });
  await send('invoice', 4);
  await fail(4, pattern);
  await send('invoice', 4, { maxAttempts: 1 });
  await fail(3, pattern);
  await fail(1, 'no such customer');

  await tab.scenario('what broke in the deploy', async () => {
    await tab.withinThreeClicks(async () => {
      await tab.sees('8 failed attempts');
      await tab.audit('failing-jobs');
      await tab.attend('invoice', '8 failed attempts');
      for (const text of [pattern, /^began /]) await tab.sees(text, 'tbody');
      await tab.click('link', 'Last day');
      await tab.sees(pattern, 'tbody');
    });
    await tab.audit('failing-names');
  });

  await tab.scenario('the stuck badge lists the jobs that it counts', async () => {
    await tab.open('overview?window=day');
    await tab.attend('billing', '4 stuck messages');
    assert.deepEqual(await tab.page.locator('main summary strong').allInnerTexts(), Array(4).fill('invoice'));
    await tab.click('link', 'Last day');
    await tab.sees('Figures are missing');
    await tab.audit('stuck-jobs');
  });

  await tab.scenario('errors that differ by an id are one group', async () => {
    await tab.open('dead-letters?kind=message&queue=billing-dead');
    await tab.sees('4 messages in 2 groups');
    await tab.click('link', pattern);
    await tab.audit('pattern');
    await tab.confirm('Discard all', 'Discard 3 dead letters of');
    await tab.sees('1 message in 1 group');
  });

  for (const queue of ['billing', 'billing-dead']) await cluster.api(`/v1/queues/${queue}`, undefined, 'DELETE');
}

// Finding a message by its id.

import assert from 'node:assert/strict';

import { MARKUP } from './browser.mjs';
import { until } from './cluster.mjs';

/**
 * @param {import('./cluster.mjs').Cluster} cluster
 * @param {import('./browser.mjs').Tab} tab
 */
export async function lookup(cluster, tab) {
  const find = async (/** @type {string} */ id) => {
    const box = tab.page.getByLabel('Find a message, job or workflow by id');
    await box.fill(` ${id} `);
    await box.press('Enter');
    await tab.sees(id);
    await tab.loaded();
  };

  await tab.scenario('the search box follows a message into its dead-letter queue and back', async () => {
    const path = '/v1/queues/name:receipts';
    await cluster.api('/v1/queues', { name: 'receipts-dlq' });
    await cluster.api('/v1/queues', { name: 'receipts', visibilityTimeout: 3600, redrive: { deadLetterQueue: 'name:receipts-dlq', maxReceiveCount: 1 } });
    const [{ messageId }] = (await cluster.api(`${path}/messages`, { messages: [{ body: MARKUP, delay: 86_400 }] })).messages;
    await tab.open('overview');
    await find(messageId);
    for (const text of ['It is not due yet', MARKUP]) await tab.sees(text);
    await tab.click('button', 'Deliver now');
    const [{ receipt }] = (await cluster.api(`${path}/receive`, { waitTime: 20 })).messages;
    await cluster.api(`${path}/nack`, { receipts: [{ receipt, error: `no template ${MARKUP}`, errorClass: 'KeyError', stack: `in render ${MARKUP}` }] });
    await until(async () => (await cluster.api(`/v1/messages/${messageId}`)).state === 'deadLetter');
    await tab.click('button', 'Refresh');
    for (const text of ['receipts-dlq', 'no template', 'KeyError', `in render ${MARKUP}`]) await tab.sees(text);
    await tab.audit('message');
    await tab.confirm('Replay', 'Replay 1 dead letter of');
    await tab.sees('It waits for a worker');
    for (const name of ['receipts', 'receipts-dlq']) await cluster.api(`/v1/queues/${name}`, undefined, 'DELETE');
  });

  await tab.scenario("a lane's message has a state for each consumer group", async () => {
    const [sent] = await cluster.api('/api/v1/push', { items: [{ queue: 'signups', partition: 'acme', payload: { note: MARKUP } }] });
    for (const group of ['billing', 'mail']) await cluster.api(`/api/v1/pop/queue/signups?consumerGroup=${group}&subscriptionMode=all&leaseSeconds=3600`);
    await find(sent.message_id);
    await tab.confirm('Skip', 'This consumer group goes on without it');
    for (const text of ['A worker has it', 'has acknowledged or passed it']) await tab.sees(text);
    await tab.audit('lane-message');
    assert.equal(await tab.page.locator('main .progress').count(), 2);
  });
}

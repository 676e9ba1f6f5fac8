// The questions that the console answers about named jobs, each within three clicks of the overview.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';

import { MARKUP } from './browser.mjs';
import { until } from './cluster.mjs';

/**
 * @param {import('./cluster.mjs').Cluster} cluster
 * @param {import('./browser.mjs').Tab} tab
 */
export async function namedJobs(cluster, tab) {
  const { page } = tab;
  const path = '/v1/queues/name:shop';
  await cluster.api('/v1/queues', { name: 'shop-dead' });
  await cluster.api('/v1/queues', { name: 'shop', visibilityTimeout: 3600, redrive: { deadLetterQueue: 'name:shop-dead', maxReceiveCount: 10 } });
  await cluster.api('/v1/queues', { name: 'mail' });
  const send = (/** @type {string} */ job, options = {}) => cluster.api(`${path}/messages`, { messages: [{ body: '{}', attributes: { job }, keep: 3600, ...options }] });
  /** @type {() => Promise<string>} */
  const receive = () => until(async () => {
    const headers = { authorization: `Bearer ${cluster.token}`, 'x-laneway-worker': 'id=w&host=web-1&pid=4242' };
    const response = await fetch(`${cluster.url}${path}/receive`, { method: 'POST', headers, body: '{"waitTime":5}' });
    return /** @type {any} */ (await response.json()).messages[0].receipt;
  });
  const ack = (/** @type {string} */ receipt) => cluster.api(`${path}/ack`, { receipts: [{ receipt }] });
  const listed = async () => (await page.locator('main tbody th a').allInnerTexts()).sort();

  // The report runs for as long as the first scenarios do, which makes it the slowest name.
  await send('report');
  const report = await receive();
  await send('checkout');
  await ack(await receive());
  const [name, id] = [`charge ${MARKUP}`, randomUUID()];
  await send(name, { jobId: id, maxAttempts: 2, body: `order 7 ${MARKUP}` });
  for (const error of ['gateway timeout', `card declined ${MARKUP}`]) {
    await cluster.api(`${path}/nack`, { receipts: [{ receipt: await receive(), delay: 0, error, errorClass: 'CardError', stack: 'in charge, line 12' }] });
  }
  await until(async () => (await cluster.api(`/v1/jobs/${id}`)).hasDeadLetter);

  await tab.scenario('what failed today', async () => {
    await tab.withinThreeClicks(async () => {
      for (const link of ['Jobs', 'Failed', 'Last 24 hours']) await tab.click('link', link);
      await tab.sees(`card declined ${MARKUP}`);
    });
    assert.deepEqual(await listed(), [name]);
    await tab.click('link', 'All');
    await tab.audit('jobs');
    await page.getByLabel('Exact name').fill('checkout');
    await until(async () => String(await listed()) === 'checkout');
  });

  await tab.scenario('what happened to this job', async () => {
    await tab.withinThreeClicks(async () => {
      await page.getByLabel('Find a message, job or workflow by id').click();
      await page.keyboard.insertText(id.toUpperCase());
      await page.keyboard.press('Enter');
      for (const text of ['Attempt 1 failed', 'gateway timeout', 'Attempt 2 failed', 'On web-1:4242']) await tab.sees(text, '.timeline');
      for (const text of [`Job ${name} in shop`, `order 7 ${MARKUP}`, 'Attempt limit', 'in charge, line 12']) await tab.sees(text);
    });
    await tab.audit('dead-job');
    assert.equal(await page.locator('#injected, [onerror]').count(), 0);
  });

  await tab.scenario('which name is slow', async () => {
    await ack(report);
    await tab.withinThreeClicks(async () => {
      for (const link of ['Jobs', 'By name']) await tab.click('link', link);
      await until(async () => (await page.locator('main tbody th a').first().innerText()) === 'report');
    });
    await tab.audit('job-names');
    await tab.click('link', 'Failed');
    assert.match(await page.locator('main tbody tr').first().innerText(), /^charge .*100 %/s);
  });

  await tab.scenario('a dead letter and its message name their job, which can be replayed', async () => {
    await tab.open('letters?kind=message&queue=shop-dead');
    await tab.click('link', name);
    await tab.click('link', 'Dead letter');
    await tab.click('link', name);
    await tab.confirm('Replay job', 'all its attempts again');
    await tab.sees('It waits for a worker', '.timeline');
    await ack(await receive());
    await tab.sees('A later attempt succeeded');
    assert.match(await page.locator('.timeline').innerText(), /Attempt 2 failed.*Replayed.*succeeded/s);
  });

  await tab.scenario('why this workflow waits', async () => {
    const step = (/** @type {string} */ name, /** @type {string[]} */ ...after) => ({ name, after, jobs: [{ queue: 'mail', body: '{}', attributes: { job: name } }] });
    await cluster.api('/v1/workflows', { key: 'order-7', steps: [step('archive', 'invoice', 'notify'), step('notify', 'invoice'), step('invoice')] });
    await tab.withinThreeClicks(async () => {
      for (const link of ['Workflows', 'order-7']) await tab.click('link', link);
      await tab.sees(/The step invoice is ready, but nothing asks for the jobs of\s+mail/);
    });
    const left = async (/** @type {string} */ name) => (await page.locator('.graph').getByTitle(name).boundingBox()).x;
    assert.ok((await left('invoice')) < (await left('notify')) && (await left('notify')) < (await left('archive')));
    await tab.click('link', 'archive Waiting');
    await tab.click('link', 'archive');
    await tab.sees('It waits for its step to start', '.timeline');
    await page.locator('dd a[href^=message]').click();
    await tab.sees('It waits for its step of a workflow');
    assert.equal(await page.getByText('Due', { exact: true }).count(), 0);
  });

  await tab.scenario("a queue's page charts the traffic of all nodes", async () => {
    const messages = Array.from({ length: 100 }, () => ({ body: 'x' }));
    const request = { method: 'POST', headers: { authorization: `Bearer ${cluster.token}` }, body: JSON.stringify({ messages }) };
    assert.ok((await fetch(`http://${cluster.addresses[1].http}${path}/messages`, request)).ok);
    await tab.open('queue?queue=shop&tab=workers');
    // The figure covers between 30 and 60 seconds.
    await tab.sees(/^\s*[1-3](\.\d)? sent/, '.tile:has([aria-label="Messages per second over time"])');
  });

  for (const queue of ['shop', 'shop-dead']) await cluster.api(`/v1/queues/${queue}`, undefined, 'DELETE');
}

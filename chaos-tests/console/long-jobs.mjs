// Finding a customer's job by its arguments, and watching it run.

import assert from 'node:assert/strict';

import { MARKUP } from './browser.mjs';
import { until } from './cluster.mjs';

const PATH = '/v1/queues/name:agents';

/**
 * @param {import('./cluster.mjs').Cluster} cluster
 * @param {import('./browser.mjs').Tab} tab
 */
export async function longJobs(cluster, tab) {
  const { page } = tab;
  const send = (/** @type {object[]} */ all, options = {}) =>
    cluster.api(`${PATH}/messages`, { messages: all.map((body) => ({ body: JSON.stringify(body), attributes: { job: 'answer' }, keep: 3600, ...options })) });
  const receive = () => until(async () => (await cluster.api(`${PATH}/receive`, { waitTime: 5 })).messages[0].receipt);
  const renew = (/** @type {string} */ receipt, /** @type {object} */ details) =>
    cluster.api(`${PATH}/visibility`, { receipts: [{ receipt, visibilityTimeout: 3600, ...details }] });
  const counts = (/** @type {Record<string, string>} */ expected) => until(async () => {
    for (const [state, text] of Object.entries(expected)) assert.equal(await page.locator(`#count-${state}`).innerText(), text);
    return true;
  });
  const rows = page.locator('main tbody tr');

  await cluster.api('/v1/queues', { name: 'agents', visibilityTimeout: 3600 });
  await send([{ order: 17, question: MARKUP }]);
  const receipt = await receive();
  await renew(receipt, { progress: `searching ${MARKUP}` });
  for (let batch = 0; batch < 12; batch++) await send(Array.from({ length: 100 }, (_, at) => ({ order: 100 + at, batch })), { delay: 3600 });

  await tab.scenario('the states have counts, or say that they are still counting', async () => {
    await tab.open('jobs?queue=agents');
    await counts({ all: '1,201', waiting: '1,200', running: '1', failed: '0' });
    await tab.sees('"batch":11', 'tbody');
    let release = () => {};
    const released = new Promise((resolve) => (release = () => resolve(undefined)));
    await page.route(/job-states.*cursor=/, (/** @type {any} */ route) => released.then(() => route.continue()));
    await page.getByLabel('Exact name').fill('answer');
    await tab.sees('Still counting');
    await tab.sees(/^[\d,]+\+$/, '[aria-label=State]');
    release();
    await counts({ all: '1,201' });
    assert.equal(await page.locator('#counting').innerText(), '');
    await page.unrouteAll();
  });

  await tab.scenario('an argument finds jobs, and limits an action', async () => {
    const box = page.getByLabel('Arguments contain');
    await box.fill('{"order": 1');
    await tab.sees('must be a JSON object');
    assert.equal(await page.getByRole('button', { name: 'Cancel all' }).count(), 0);
    await box.fill('{"order": 105}');
    await counts({ all: '12' });
    await tab.confirm('Cancel all', 'Cancel 12 jobs');
    await counts({ cancelled: '12', waiting: '0' });
    await box.fill('{"order": 17}');
    await tab.sees(JSON.stringify(MARKUP), 'tbody');
    await tab.sees(`Progress: searching ${MARKUP}`, 'tbody');
    await tab.sees(/^\d.*s$/, 'tbody [data-label=Duration]');
    assert.equal(await rows.count(), 1);
    await tab.audit('jobs-by-argument');
  });

  await tab.scenario("a running job's duration, progress and log follow it", async () => {
    await tab.click('link', 'answer');
    const duration = () => page.locator('dt:text-is("Duration") + dd').innerText();
    const first = await duration();
    await until(async () => (await duration()) !== first);
    await renew(receipt, { progress: 'writing', log: { lines: [{ atMs: Date.now(), text: `found ${MARKUP}` }] } });
    await tab.sees('writing', '[data-key=Progress]');
    await tab.sees(`found ${MARKUP}`, '[data-key=log]');
  });

  /** @type {(receipt: string, at: number, entries: object) => Promise<void>} */
  const append = async (receipt, at, entries) => assert.ok((await cluster.api(`${PATH}/append`, { receipts: [{ receipt, at, ...entries }] })).results[0].ok);
  const values = (/** @type {unknown[]} */ ...all) => ({ output: all.map((value) => ({ value })) });
  const shows = (/** @type {string} */ text) => until(async () => (await page.locator('#output').textContent()) === text);

  await tab.scenario("a job's page shows its output as text, and lists its memos", async () => {
    await append(receipt, 0, values('Zoë ', MARKUP, '\u202e\n', { tool: 'search' }));
    await append(receipt, 0, { memos: [{ key: `search ${MARKUP}`, value: [1, 2] }] });
    await shows(`Zoë ${MARKUP}\\u{202e}\n{"tool":"search"}\n`);
    for (const text of [`search ${MARKUP}`, /^1$/, '5 B', /ago|now/]) await tab.sees(text, '[data-key=memos] tbody');
    await tab.audit('running-job');
  });

  await tab.scenario("a job's page follows it through a retry and a lost connection, and ends with it", async () => {
    await cluster.api(`${PATH}/nack`, { receipts: [{ receipt, delay: 0, error: 'overloaded' }] });
    await tab.sees('It waits for a worker', '.timeline');
    const second = await receive();
    await tab.sees('Attempt 2 is running', '.timeline');
    await append(second, 4, values('Once'));
    await shows('Once');
    const resumed = page.waitForRequest(/events\?after=/);
    await page.evaluate('window.stop()');
    await append(second, 5, values(' again'));
    await resumed;
    await cluster.api(`${PATH}/ack`, { receipts: [{ receipt: second, result: 'answered' }] });
    await tab.sees('answered', '[data-key=Result]');
    await shows('Once again');
    await page.reload();
    await shows('Once again');
    assert.equal(await page.locator('#injected, [onerror]').count(), 0);
  });

  await cluster.api(PATH, undefined, 'DELETE');
}

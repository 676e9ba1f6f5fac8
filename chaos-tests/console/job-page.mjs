// A job's page stays current and readable, and a search reaches an old job.

import assert from 'node:assert/strict';

import { until } from './cluster.mjs';

const PATH = '/v1/queues/name:statements';

/**
 * @param {import('./cluster.mjs').Cluster} cluster
 * @param {import('./browser.mjs').Tab} tab
 */
export async function jobPage(cluster, tab) {
  const { page } = tab;
  const message = (/** @type {object} */ body, options = {}) => ({ body: JSON.stringify(body), attributes: { job: 'report' }, keep: 3600, ...options });
  const receive = () => until(async () => (await cluster.api(`${PATH}/receive`, { waitTime: 5 })).messages[0].receipt);
  /** @type {(verb: string, item: object) => Promise<void>} */
  const post = async (verb, item) => assert.ok((await cluster.api(`${PATH}/${verb}`, { receipts: [item] })).results[0].ok);

  await cluster.api('/v1/queues', { name: 'statements', visibilityTimeout: 3600, fairGroups: true });
  const [{ jobId }] = (await cluster.api(`${PATH}/messages`, { messages: [message({ order: 17 }, { groupId: 'acme' })] })).messages;

  await tab.scenario('the page of a job that does not run stays current', async () => {
    await cluster.api(`${PATH}/groups/pause`, { groupId: 'acme' });
    await tab.open(`job?id=${jobId}`);
    await tab.sees('Its tenant is paused', '.timeline');
    await cluster.api(`${PATH}/groups/resume`, { groupId: 'acme' });
    await tab.sees('It waits for a worker', '.timeline');
  });

  let receipt = await receive();

  await tab.scenario('the log lies above the memos, and follows its end until the reader scrolls', async () => {
    const log = page.getByRole('group', { name: 'Log' });
    const hidden = () => log.evaluate((/** @type {Element} */ box) => box.scrollHeight - box.scrollTop - box.clientHeight);
    const write = async (/** @type {number} */ count) => {
      const lines = Array.from({ length: count }, (_, at) => ({ atMs: Date.now(), text: `line ${at + 1}` }));
      await post('visibility', { receipt, visibilityTimeout: 3600, log: { lines } });
      await tab.sees(`line ${count}`, '[data-key=log]');
    };
    await post('append', { receipt, at: 0, memos: [{ key: 'fetch', value: 1 }] });
    for (const count of [60, 90]) {
      await write(count);
      assert.ok((await hidden()) < 8);
    }
    await log.evaluate((/** @type {Element} */ box) => box.scrollTo(0, 0));
    await write(120);
    assert.equal(await log.evaluate((/** @type {Element} */ box) => box.scrollTop), 0);
    assert.ok((await log.boundingBox()).y < (await page.locator('[data-key=memos]').boundingBox()).y);
  });

  await tab.scenario('the timeline gives the time at which an attempt ended', async () => {
    await post('nack', { receipt, delay: 0, error: 'overloaded' });
    const [{ endedAt }] = (await cluster.api(`/v1/jobs/${jobId}`)).timeline;
    assert.equal(await page.locator('.timeline p', { hasText: 'Attempt 1 failed' }).locator('time').getAttribute('datetime'), endedAt);
  });

  await tab.scenario('a value that is not JSON gets an error that shows the cure', async () => {
    await post('sleep', { receipt: await receive(), delay: 3600 });
    await tab.click('button', 'Wake job');
    await page.locator('dialog textarea').fill('yes');
    await page.locator('dialog [type=submit]').click();
    await tab.sees('This is not JSON. Put text in double quotes', 'dialog');
    await tab.submit({ Value: '"yes"' });
  });

  await tab.scenario('while updates are frozen, a running job says so, and a finished one shows its output', async () => {
    receipt = await receive();
    await tab.sees('is running', '.timeline');
    await page.getByRole('button', { name: 'Live' }).click();
    await post('append', { receipt, at: 0, output: [{ value: 'All done' }] });
    await tab.sees('Updates are frozen', '[data-key=output]');
    await post('ack', { receipt });
    await tab.click('link', 'Jobs');
    await page.locator(`tr[data-key="${jobId}"] a`).click();
    await tab.sees('All done', '#output');
    await tab.click('link', 'Jobs');
    await page.getByRole('button', { name: 'Frozen' }).click();
  });

  await tab.scenario('a search goes on until it has found a job', async () => {
    // One request searches about 10,000 jobs.
    const messages = Array.from({ length: 100 }, () => message({ order: 18 }, { delay: 3600 }));
    for (let batch = 0; batch < 120; batch++) await cluster.api(`${PATH}/messages`, { messages });
    const search = `jobs?${new URLSearchParams({ queue: 'statements', arguments: '{"order":17}' })}`;
    assert.deepEqual((await cluster.api(`/v1/${search}`)).jobs, []);
    await tab.open(search);
    await tab.sees('{"order":17}', 'tbody');
    await tab.sees(/^1$/, '[aria-label=State] [aria-current]');
  });

  await cluster.api(PATH, undefined, 'DELETE');
}

// Workflows, and jobs that keep a result.

import assert from 'node:assert/strict';

import { MARKUP } from './browser.mjs';
import { until } from './cluster.mjs';

/**
 * @param {import('./cluster.mjs').Cluster} cluster
 * @param {import('./browser.mjs').Tab} tab
 */
export async function workflows(cluster, tab) {
  const path = '/v1/queues/name:media';
  await cluster.api('/v1/queues', { name: 'media-dlq' });
  await cluster.api('/v1/queues', { name: 'media', visibilityTimeout: 3600, redrive: { deadLetterQueue: 'name:media-dlq', maxReceiveCount: 1 } });
  const receive = () => until(async () => (await cluster.api(`${path}/receive`, { waitTime: 5 })).messages[0]);
  const finish = async (/** @type {unknown} */ result) => cluster.api(`${path}/ack`, { receipts: [{ receipt: (await receive()).receipt, result }] });
  const jobs = (/** @type {string[]} */ ...bodies) => bodies.map((body) => ({ queue: 'media', body }));
  const find = async (/** @type {string} */ id) => {
    const box = tab.page.getByLabel('Find a message, job or workflow by id');
    await box.fill(id);
    await box.press('Enter');
    await tab.sees(id);
    await tab.loaded();
  };
  const key = `album-7 ${MARKUP}`;
  const { id } = await cluster.api('/v1/workflows', {
    key,
    onFailure: 'park',
    steps: [
      { name: 'resize', jobs: jobs('a.png', 'b.png', 'c.png') },
      { name: 'album', after: ['resize'], jobs: jobs('7') },
      { name: 'alert', after: ['resize', 'album'], when: 'failed', jobs: jobs('7') },
    ],
  });

  await tab.scenario('a parked workflow leads to its dead letter, whose replay continues it', async () => {
    await finish({ thumb: MARKUP });
    await finish({ thumb: 'b-small.png' });
    await cluster.api(`${path}/nack`, { receipts: [{ receipt: (await receive()).receipt, error: `not an image ${MARKUP}` }] });
    await tab.open('overview');
    await tab.attend(key, 'Parked');
    await tab.sees('A failed job holds its step open');
    await tab.audit('workflow');
    await tab.click('link', 'resize');
    for (const text of [`{"thumb":"${MARKUP}"}`, `not an image ${MARKUP}`]) await tab.sees(text);
    await tab.audit('step');
    await tab.click('link', key);
    await tab.click('link', '1 failed in resize');
    assert.equal(await tab.page.locator('main tbody tr').count(), 1);
    await tab.click('link', 'Dead letter');
    await tab.confirm('Replay', 'Replay 1 dead letter of');
    await finish({ thumb: 'c-small.png' });
    await find(id);
    await tab.page.getByRole('link', { name: '1 ready in album' }).waitFor();
  });

  await tab.scenario('a workflow is listed by its state, and cancelled', async () => {
    await tab.page.keyboard.type('gw');
    await tab.sees('1 of 3');
    await tab.audit('workflows');
    await tab.click('link', 'Parked');
    await tab.sees('No parked workflows');
    await tab.click('link', 'Running');
    await tab.click('link', key);
    await tab.confirm('Cancel workflow', 'This cannot be undone');
    await tab.page.getByRole('link', { name: '1 cancelled in album' }).waitFor();
    assert.equal((await cluster.api(`/v1/workflows/${id}`)).state, 'cancelled');
  });

  await tab.scenario('the search box finds a job, which shows its progress and result, or is cancelled', async () => {
    const send = async () => (await cluster.api(`${path}/messages`, { messages: [{ body: 'd.png', keep: 3600 }] })).messages[0].jobId;
    const done = await send();
    await finish({ url: MARKUP });
    await find(done);
    for (const text of ['Succeeded', MARKUP]) await tab.sees(text);
    assert.equal(await tab.page.locator('main button').count(), 0);

    const running = await send();
    await cluster.api(`${path}/visibility`, { receipts: [{ receipt: (await receive()).receipt, visibilityTimeout: 3600, progress: { percent: 50 } }] });
    await find(running);
    for (const text of ['Running', '"percent": 50']) await tab.sees(text);
    await tab.audit('job');
    await tab.confirm('Cancel job', 'is told to stop');
    await tab.sees('Cancelled');
    await tab.page.goto(`${cluster.url}/console/find?id=${'0'.repeat(32)}`);
    await tab.sees('No job or workflow has this id');
    for (const name of ['media', 'media-dlq']) await cluster.api(`/v1/queues/${name}`, undefined, 'DELETE');
  });
}

// A job that waits for an approval and for its children, and a retry that pauses its tenant.

import assert from 'node:assert/strict';

import { MARKUP } from './browser.mjs';
import { until } from './cluster.mjs';

const PATH = '/v1/queues/name:research';

/**
 * @param {import('./cluster.mjs').Cluster} cluster
 * @param {import('./browser.mjs').Tab} tab
 */
export async function waits(cluster, tab) {
  const { page } = tab;
  const receive = () => until(async () => (await cluster.api(`${PATH}/receive`, { waitTime: 5 })).messages[0].receipt);
  /** @type {(verb: string, item: object) => Promise<void>} */
  const post = async (verb, item) => assert.ok((await cluster.api(`${PATH}/${verb}`, { receipts: [item] })).results[0].ok);
  const fact = (/** @type {string} */ label) => page.locator(`dt:text-is("${label}") + dd`);

  await cluster.api('/v1/queues', { name: 'research', visibilityTimeout: 3600, fairGroups: true });
  const message = { body: '{"question":"why is the sky blue?"}', attributes: { job: 'research' }, groupId: 'acme', keep: 3600, cost: 2000 };
  const [{ jobId }] = (await cluster.api(`${PATH}/messages`, { messages: [message] })).messages;
  const approval = `approval ${MARKUP}`;

  await tab.scenario('a job says what it waits for and until when, and a wake takes that name', async () => {
    const receipt = await receive();
    await post('append', { receipt, at: 0, output: [{ value: 'May I read 30 pages? ' }] });
    await post('sleep', { receipt, charge: 1250, waits: [{ key: approval, timeout: 3 * 86_400 }, { key: 'nap', kind: 'sleep', timeout: 7200 }] });
    await tab.open(`job?id=${jobId}`);
    for (const text of [`It waits for ${approval}, which times out in 2d 23h`, 'Its sleep nap ends in 1h 59m']) await tab.sees(text, '[data-key=waits]');
    await tab.sees('Attempt 1 went to sleep', '.timeline');
    assert.deepEqual([await fact('Cost').innerText(), await fact('Charged').innerText()], ['2,000', '1,250']);
    await tab.audit('waiting-job');
    await tab.click('button', 'Wake job');
    assert.equal(await page.getByLabel('Name of the wait').inputValue(), approval);
    await tab.screenshot('wake');
    await tab.submit({ Value: 'true' });
  });

  await tab.scenario('a parent and its children link to each other, and its text stays whole', async () => {
    const receipt = await receive();
    const { outcomes } = await cluster.api(`${PATH}/memos`, { receipt, waits: true });
    assert.deepEqual(outcomes, [{ key: approval, kind: 'wake', value: true }]);
    await post('append', { receipt, at: 1, output: [{ value: 'May I read 30 pages? ' }, { value: 'Reading.' }] });
    const jobs = Array(30).fill({ queue: 'research', body: '{}', attributes: { job: 'read' } });
    const sent = await cluster.api(`${PATH}/children`, { receipt, key: 'pages', count: 30, jobs });
    await post('sleep', { receipt, waits: [{ key: 'pages', kind: 'children' }] });
    await post('ack', { receipt: await receive() });
    await tab.sees('It waits for 29 of 30 children of pages');
    await until(async () => (await page.locator('#output').textContent()) === 'May I read 30 pages? Reading.');
    await tab.audit('parent');
    await tab.click('link', 'Next');
    await tab.click('link', 'read');
    assert.ok(page.url().includes(sent.jobs[25].id));
    await fact('Parent').getByRole('link').click();
    await tab.sees('Job research in research');
    assert.equal(await page.locator('#injected, [onerror]').count(), 0);
  });

  await tab.scenario('a pause that a retry has asked for says when it ends', async () => {
    await post('nack', { receipt: await receive(), delay: 7200, pause: true, error: '429 Too Many Requests' });
    await page.locator('[data-key=children] tr', { hasText: 'Ready' }).last().getByRole('link').click();
    await tab.sees('A job’s retry asked for that, and it resumes in 1h 59m', '.timeline');
    await tab.audit('paused-child');
    await tab.click('link', 'Tenant paused');
    await tab.sees('Paused by a retry, resumes in 1h 59m');
  });

  await tab.scenario("a parent's cancel reaches its children", async () => {
    await tab.open(`job?id=${jobId}`);
    await tab.confirm('Cancel job', 'Its unfinished descendants are cancelled too');
    await until(async () => (await tab.click('button', 'Refresh'), page.locator('[data-key=children] .badge:text-is("Cancelled")').count()));
  });

  await cluster.api(PATH, undefined, 'DELETE');
}

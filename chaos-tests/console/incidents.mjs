// Finding and freeing stuck lanes, blocked FIFO groups and failing webhooks.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';

import { MARKUP } from './browser.mjs';
import { until } from './cluster.mjs';
import { collect, fifoWorker, laneWorker } from './workers.mjs';

/**
 * @typedef {import('./cluster.mjs').Cluster} Cluster
 * @typedef {import('./browser.mjs').Tab} Tab
 */

const HOUR_MS = 3_600_000;

/**
 * @param {Cluster} cluster
 * @param {Tab} tab
 */
export async function stuckLanes(cluster, tab) {
  const worker = await laneWorker(cluster, 'invoices', 'ledger unavailable', 5);
  await cluster.api('/api/v1/resources/queues/invoices/controls', { retryBackoffMs: HOUR_MS, retryBackoffMaxMs: HOUR_MS }, 'PATCH');

  await tab.scenario('a stuck lane is freed within three clicks', async () => {
    await worker.push('acme', [1, 2]);
    await worker.failHeads(1);
    assert.deepEqual(await worker.consume(), []);
    await tab.withinThreeClicks(async () => {
      await tab.attend('invoices', '1 stuck lane');
      await tab.sees(worker.error);
      await tab.audit('stuck');
      await tab.click('button', 'Retry now');
    });
    assert.deepEqual(await collect(2, worker.consume), [1, 2]);
    await tab.sees('No lane is stuck');
  });

  await tab.scenario('the lease of a hung worker can be ended', async () => {
    await worker.push('acme', [3]);
    await collect(1, worker.pop);
    await tab.click('link', 'All in flight');
    await tab.confirm('End lease', 'may be processed twice');
    assert.deepEqual(await collect(1, worker.consume), [3]);
  });

  await tab.scenario('a skip reaches only the head that was shown', async () => {
    await worker.push('acme', [4, 5, 6]);
    await worker.failHeads(1);
    await tab.open('queue?kind=lane&queue=invoices&tab=stuck');
    await tab.click('button', 'Skip');
    await tab.sees('Skip this message?', 'dialog');
    await cluster.api('/v1/lanes/skip?queue=invoices&lane=acme&offset=3', {});
    await worker.failHeads(1);
    await tab.page.locator('dialog [type=submit]').click();
    await tab.page.locator('dialog [role=alert]').waitFor();
    assert.match(await until(() => tab.errors.pop()), /409/);
    await tab.open('queue?kind=lane&queue=invoices&tab=stuck');
    await tab.click('button', 'Show payload');
    assert.equal(await tab.page.locator('dialog textarea').inputValue(), '5');
    await tab.click('button', 'Close');
    await tab.confirm('Skip', 'Other groups are not affected');
    assert.deepEqual(await collect(1, worker.consume), [6]);
  });

  await tab.scenario('an edited dead letter is replayed to the failed group alone', async () => {
    const others = async () => (await cluster.api('/api/v1/pop/queue/invoices?consumerGroup=audit&subscriptionMode=all&batch=100&autoAck=true')).messages;
    await worker.push('acme', [7]);
    await worker.failHeads(1);
    await collect(7, others);
    await tab.confirm('Dead-letter', 'Dead-letter this message?');
    await tab.open('letters?kind=lane&queue=invoices');
    await tab.sees((await cluster.api('/v1/dead-letters/messages?kind=lane&queue=invoices')).messages[0].id);
    await tab.confirm('Edit and replay', 'This payload replaces', { Payload: '70' });
    assert.deepEqual(await collect(1, worker.consume), [70]);
    assert.deepEqual(await others(), []);
  });

  await tab.scenario('deleting a message of a lane counts the earlier ones', async () => {
    await worker.push('globex', [8, 9]);
    await tab.open('queue?kind=lane&queue=invoices&tab=messages&lane=globex');
    await worker.push('globex', [10]);
    await tab.page.locator('summary', { has: tab.page.getByText('9', { exact: true }) }).click();
    await tab.confirm('Delete', 'deletes 2 messages for every consumer group, including 1 earlier unsettled message');
    assert.deepEqual(await collect(1, worker.consume), [10]);
  });
}

/**
 * @param {Cluster} cluster
 * @param {Tab} tab
 */
export async function blockedGroups(cluster, tab) {
  const worker = await fifoWorker(cluster, 'shipments', 'unknown address');

  await tab.scenario('a blocked FIFO group is freed within three clicks', async () => {
    await worker.send(['bad', 'good']);
    await worker.failHead();
    assert.deepEqual(await worker.consume(), []);
    await tab.withinThreeClicks(async () => {
      await tab.attend('shipments', '1 stuck message');
      await tab.sees(worker.error);
      await tab.confirm('Dead-letter', 'Dead-letter this message?');
    });
    assert.deepEqual(await collect(1, worker.consume), ['good']);
    assert.equal((await cluster.api('/v1/dead-letters/messages?kind=message&queue=shipments-dlq')).messages[0].preview, 'bad');
  });

  await tab.scenario('one message of a message queue can be deleted', async () => {
    await worker.send(['first', 'second', 'third']);
    await tab.click('link', 'Messages');
    await tab.page.locator('summary', { hasText: 'second' }).click();
    await tab.confirm('Delete', 'This cannot be undone');
    assert.deepEqual(await collect(2, worker.consume), ['first', 'third']);
  });

  await tab.scenario('a correction of a parked FIFO group changes only what was edited', async () => {
    await tab.click('link', 'Settings');
    await tab.confirm('Edit failures', 'spent its attempts', { 'spent its attempts': { value: 'park' } });
    await tab.sees('Park its group');
    await worker.send([`\r\nstreet\u202e${MARKUP}`, 'next']);
    await worker.failHead(0);
    await worker.failHead(0);
    await tab.withinThreeClicks(async () => {
      await tab.attend('shipments', '1 stuck message');
      await tab.click('button', 'Edit and resume');
      const field = tab.page.locator('dialog textarea');
      await field.fill(`${await field.inputValue()} 12`);
      await tab.audit('correction');
      await tab.submit();
    });
    assert.deepEqual(await collect(2, worker.consume), [`\r\nstreet\u202e${MARKUP} 12`, 'next']);
  });
}

/**
 * @param {Cluster} cluster
 * @param {Tab} tab
 */
export async function parkedLanes(cluster, tab) {
  const worker = await laneWorker(cluster, 'ledger', `invalid total ${MARKUP}`);

  await tab.scenario('parked lanes resume in order: one corrected, one as it is, and then all', async () => {
    await tab.open('queue?kind=lane&queue=ledger&tab=settings');
    await tab.confirm('Edit failures', 'spent its attempts', { 'spent its attempts': { value: 'park' } });
    const lanes = [`a&lane=b ${MARKUP}`, 'b', 'c', 'd', 'e'];
    for (const lane of lanes) await worker.push(lane, ['head', 'next']);
    await worker.failHeads(lanes.length);
    await tab.click('link', 'Dead letters');
    await tab.sees('5 lanes in 1 group');
    await tab.audit('parked');
    await tab.click('link', worker.error);
    await tab.audit('parked-lanes');
    assert.equal(await tab.page.locator('#injected, [onerror]').count(), 0);

    await tab.page.getByRole('row', { name: lanes[0] }).getByRole('button', { name: 'Edit and resume' }).click();
    await tab.submit({ Payload: '"corrected"' });
    assert.deepEqual(await collect(2, worker.consume), ['corrected', 'next']);
    await tab.click('button', 'Resume');
    assert.deepEqual(await collect(2, worker.consume), ['head', 'next']);
    await tab.click('link', 'Dead letters');
    await tab.confirm('Resume all', 'Resume 3 parked lanes of ledger');
    assert.deepEqual(await collect(6, worker.consume), ['head', 'next', 'head', 'next', 'head', 'next']);
  });
}

/**
 * @param {Cluster} cluster
 * @param {Tab} tab
 */
export async function webhooks(cluster, tab) {
  const path = '/v1/queues/name:notifications';
  /** @type {unknown[]} */
  const delivered = [];
  let workingPath = '';
  const receiver = createServer(async (request, response) => {
    const body = await text(request);
    if (request.url === workingPath) delivered.push([body, request.headers['x.token']]);
    response.writeHead(request.url === workingPath ? 200 : 500).end();
  });
  await once(receiver.listen(0, '127.0.0.1'), 'listening');
  const origin = `http://127.0.0.1:${/** @type {import('node:net').AddressInfo} */ (receiver.address()).port}`;
  await cluster.api('/v1/queues', { name: 'notifications', retry: { delay: 3600, backoff: 'fixed', maxDelay: 3600 } });
  await cluster.api(`${path}/subscriptions`, { url: `${origin}/old`, headers: { 'x.token': 'one' } });
  const fail = async (/** @type {string} */ body) => {
    await cluster.api(`${path}/messages`, { messages: [{ body }] });
    await until(async () => (await cluster.api(path)).approximate.delayed === 1);
  };
  const received = () => collect(1, async () => delivered.splice(0));

  await tab.scenario('a failing webhook is freed within three clicks', async () => {
    await fail('hello');
    await tab.withinThreeClicks(async () => {
      await tab.sees('1 failing webhook');
      await tab.audit('attention');
      await tab.attend('notifications', '1 failing webhook');
      await tab.sees(/500/, 'tbody .wide');
      await tab.audit('webhooks');
      workingPath = '/old';
      await tab.click('button', 'Retry now');
    });
    assert.deepEqual(await received(), [['hello', 'one']]);
    await tab.sees(/^Active$/);
  });

  await tab.scenario('a webhook can be paused, resumed and given another URL', async () => {
    await tab.click('button', 'Pause webhook');
    await tab.sees(/^Paused$/);
    await tab.click('button', 'Resume webhook');
    workingPath = '/new';
    await fail('again');
    await tab.confirm('Change URL', 'enter them again', { URL: `${origin}/new`, 'Header x.token': 'two' });
    await tab.sees('Webhook replaced', 'body');
    await tab.open('queue?kind=message&queue=notifications&tab=webhooks');
    assert.deepEqual((await cluster.api(`${path}/subscriptions`)).subscriptions.map((/** @type {any} */ { url }) => url), [`${origin}/new`]);
    await tab.click('button', 'Retry now');
    assert.deepEqual(await received(), [['again', 'two']]);
  });

  await tab.scenario('one message of a standard queue can be retried', async () => {
    workingPath = '';
    await fail('single');
    await tab.open('');
    await tab.attend('notifications', '1 stuck message');
    await tab.audit('failing-message');
    workingPath = '/new';
    await tab.click('button', 'Retry now');
    assert.deepEqual(await received(), [['single', 'two']]);
  });
}

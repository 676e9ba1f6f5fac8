// Job controls, schedules and topics.

import assert from 'node:assert/strict';

import { MARKUP } from './browser.mjs';
import { until } from './cluster.mjs';

/**
 * @param {import('./cluster.mjs').Cluster} cluster
 * @param {import('./browser.mjs').Tab} tab
 */
export async function jobs(cluster, tab) {
  const path = '/v1/queues/name:reports';
  await cluster.api('/v1/queues', { name: 'reports', visibilityTimeout: 3600 });

  await tab.scenario('a message says why it waits, and can be moved and cancelled', async () => {
    await cluster.api(`${path}/messages`, { messages: [{ body: 'later', delay: 86_400, priority: 7, uniqueKey: MARKUP, ttl: 3600 }] });
    await tab.open('queue?queue=reports');
    for (const text of ['It is not due yet', MARKUP]) await tab.sees(text);
    await tab.audit('scheduled');
    await tab.confirm('Reschedule', 'another time', { Time: new Date(Date.now() + 100.5 * 86_400_000).toISOString().slice(0, 16) });
    await tab.sees(/^in (99|10\d)d/);
    await tab.confirm('Cancel message', 'This cannot be undone');
    await tab.sees('The queue is empty');
  });

  await tab.scenario('a limit is set, throttles and is removed', async () => {
    await tab.click('link', 'Limits');
    await tab.confirm('Edit limits', 'whole cluster', { 'Queue: most in flight': '1', 'Each group: attempts': '50', 'Each group: per seconds': '60', 'Each group: burst': '0' });
    await tab.sees('50 per 1m, evenly paced');
    await tab.confirm('Edit limits', 'whole cluster');
    assert.deepEqual((await cluster.api(path)).limits, { maxInFlight: 1, perKey: { rate: { count: 50, per: 60, burst: 0 } } });
    await cluster.api(`${path}/messages`, { messages: [9, 9, 0].map((priority) => ({ body: `priority ${priority}`, priority })) });
    await until(async () => (await cluster.api(`${path}/receive`, {})).messages.length);
    await tab.sees('Messages wait for the in-flight limit');
    await tab.audit('limits');
    await tab.confirm('Edit limits', 'whole cluster', { 'Queue: most in flight': '', 'Each group: attempts': '', 'Each group: per seconds': '', 'Each group: burst': '' });
    assert.equal((await cluster.api(path)).limits, null);

    await tab.open('queue?kind=lane&queue=payments&tab=groups');
    await tab.confirm('Set rate', 'billing', { Messages: '20', Burst: '5' });
    await tab.sees('At most 20 per 1s, in bursts of 5');
    await tab.audit('group-rate');
    await tab.click('button', 'Remove rate');
    assert.deepEqual((await cluster.api('/api/v1/resources/group-rates')).rates, []);
  });

  await tab.scenario('a backlog says that it has no worker, until one is listed', async () => {
    await cluster.api('/v1/queues', { name: 'thumbnails' });
    await cluster.api('/v1/queues/thumbnails/messages', { messages: [{ body: 'a' }, { body: 'b' }] });
    await tab.open('queue?queue=thumbnails&tab=workers');
    for (const text of ['backlog of 2 messages', 'No live workers']) await tab.sees(text);
    await tab.audit('no-worker');
    const worker = new URLSearchParams({ id: 'w', host: MARKUP + 'x'.repeat(200), pid: '4711', concurrency: '8' });
    const headers = { authorization: `Bearer ${cluster.token}`, 'x-laneway-worker': String(worker) };
    await until(async () => (await fetch(`http://${cluster.addresses[1].http}/v1/queues/thumbnails/receive`, { method: 'POST', headers, body: '{}' })).ok);
    await cluster.api('/v1/queues/thumbnails/receive', {});
    for (const text of [MARKUP, 'Process 4711', 'Other clients']) await tab.sees(text);
    assert.equal(await tab.page.getByText('No worker').count(), 0);
    await tab.audit('workers');
    await cluster.api('/v1/queues/thumbnails', undefined, 'DELETE');
  });

  await tab.scenario('a schedule runs, pauses with its message intact, is edited and is deleted', async () => {
    const message = { body: `${MARKUP}\u202e\r\n\r`, attributes: { data: 'x' }, priority: 2 };
    await cluster.api('/v1/schedules/nightly', { cron: '0 0 29 2 *', timeZone: 'Europe/Berlin', queue: 'reports', message }, 'PUT');
    await tab.click('link', 'Schedules');
    await tab.audit('schedules');
    await tab.click('button', 'Run now');
    assert.equal((await cluster.api(path)).approximate.visible, 3);
    await tab.sees('Manually');
    await tab.confirm('Pause', 'Pause nightly');
    const paused = await cluster.api('/v1/schedules/nightly');
    assert.deepEqual([paused.paused, paused.timeZone, paused.message], [true, 'Europe/Berlin', message]);
    await tab.click('button', 'Edit');
    await tab.audit('schedule-edit');
    await tab.submit({ 'Cron expression': '0 3 29 2 *' });
    const edited = await cluster.api('/v1/schedules/nightly');
    assert.deepEqual([edited.cron, edited.paused, edited.timeZone, edited.message], ['0 3 29 2 *', true, 'Europe/Berlin', message]);
    await tab.confirm('Edit', 'Edit nightly', { 'Cron expression': '', 'Time zone': '', Interval: '86400', 'After an outage': { value: 'none' }, Body: '' });
    const { cron, every, missed, ...rest } = await cluster.api('/v1/schedules/nightly');
    assert.deepEqual([cron, every, missed, rest.paused, rest.message], [undefined, 86_400, 'none', true, { ...message, body: '' }]);
    await tab.audit('schedule-edited');
    await tab.confirm('Delete', 'nightly');
    await tab.sees('No schedules');
  });

  await tab.scenario('a topic shows a failing subscription, takes a test message and is deleted', async () => {
    await cluster.api('/v1/topics', { name: 'events' });
    await cluster.api('/v1/topics/events/subscriptions', { queue: 'reports', filter: { data: [MARKUP] } });
    await cluster.api('/v1/queues', { name: 'gone' });
    await cluster.api('/v1/topics/events/subscriptions', { queue: 'gone' });
    await cluster.api('/v1/queues/gone', undefined, 'DELETE');
    await tab.click('link', 'Topics');
    await tab.audit('topics');
    await tab.click('link', 'events');
    await tab.confirm('Publish message', 'Publish a test message', { Attributes: JSON.stringify({ data: MARKUP }) });
    await until(async () => (await cluster.api(path)).approximate.visible === 4);
    await tab.sees(MARKUP);
    await tab.page.locator('tr', { hasText: 'gone' }).locator('.error-text').waitFor();
    await tab.audit('topic');
    await tab.confirm('Unsubscribe', 'reports');
    await tab.confirm('Delete topic', 'with its 1 subscription');
    await tab.sees('No topics');
  });

  await tab.scenario("a topic's dead letter says why, and is replayed to its lane queue", async () => {
    await cluster.api('/v1/topics', { name: 'sales' });
    await cluster.api('/v1/queues', { name: 'sales-dead' });
    await cluster.api('/api/v1/configure', { queue: 'bookings' });
    await cluster.api('/v1/topics/sales/subscriptions', { laneQueue: 'bookings', deadLetterQueue: 'sales-dead' });
    await cluster.api('/api/v1/resources/queues/bookings', undefined, 'DELETE');
    await tab.open('topic?topic=sales');
    await tab.sees('Lane queue');
    await tab.confirm('Publish message', 'Publish a test message', { Group: 'ann' });
    await tab.audit('topic-lanes');
    await tab.click('link', 'see why and replay them');
    await tab.sees('queue bookings: the lane queue does not exist');
    await cluster.api('/api/v1/configure', { queue: 'bookings' });
    await tab.confirm('Replay all', 'Replay 1 dead letter of');
    await until(async () => (await cluster.api('/api/v1/resources/queues/bookings')).totals.total === 1);
    await cluster.api('/v1/topics/sales', undefined, 'DELETE');
  });
}

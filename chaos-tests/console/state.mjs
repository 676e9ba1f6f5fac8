// The state store's views and their actions.

import assert from 'node:assert/strict';

import { MARKUP } from './browser.mjs';

/**
 * @param {import('./cluster.mjs').Cluster} cluster
 * @param {import('./browser.mjs').Tab} tab
 */
export async function stateStore(cluster, tab) {
  await tab.scenario('find and delete a key', async () => {
    const keys = [MARKUP, ...Array.from({ length: 60 }, (_, index) => `cart-${index}`)];
    await cluster.api('/api/v1/kv', keys.map((key) => ({ op: 'put', ns: 'carts', key, value: { key }, ttlSeconds: 3600 })));
    await tab.open('state');
    await tab.click('link', 'carts');
    await tab.click('link', 'Next');
    await tab.audit('state-keys');
    await tab.page.getByLabel('Key prefix').fill('<img');
    await tab.sees(MARKUP);
    await tab.confirm('Delete', MARKUP);
    await tab.sees('None starts with this prefix');
  });

  await tab.scenario('free a permit, but not one that was renewed since it was shown', async () => {
    const lock = async (/** @type {object} */ operation) =>
      (await cluster.api('/api/v1/locks', [{ name: 'billing', owner: MARKUP, ttlSeconds: 3600, ...operation }])).results[0];
    const { token } = await lock({ op: 'acquire' });
    await tab.click('link', 'Locks');
    await tab.audit('state-locks');
    await tab.click('button', 'Free');
    const renewed = await lock({ op: 'renew', token });
    await tab.page.locator('dialog [type=submit]').click();
    await tab.sees('Nothing was done, because', 'dialog');
    await tab.click('button', 'Cancel');
    await tab.sees(String(renewed.token));
    await tab.confirm('Free', MARKUP);
    assert.equal((await lock({ op: 'get' })).held, false);
  });

  await tab.scenario('cancel a timer, and delete a stream query', async () => {
    await cluster.api('/api/v1/timers', [{ op: 'schedule', queue: 'reminders', timerKey: MARKUP, delayMs: 3_600_000, txn: 't', payload: btoa('1') }]);
    await tab.click('link', 'Timers');
    await tab.click('link', 'reminders');
    await tab.audit('state-timers');
    await tab.confirm('Cancel timer', MARKUP);
    await tab.sees('No pending timers');
    await cluster.api('/streams/v1/queries', { name: `a/${MARKUP}`, source_queue: 'orders', config_hash: 'h' });
    await tab.click('link', 'Streams');
    await tab.audit('state-streams');
    await tab.confirm('Delete', MARKUP);
    await tab.sees('No stream queries');
  });
}

// The console while the cluster changes and loses its nodes, one after the other.

import assert from 'node:assert/strict';

import { freeAddress, until } from './cluster.mjs';

/**
 * @param {import('./cluster.mjs').Cluster} cluster
 * @param {import('./browser.mjs').Tab} tab
 */
export async function outages(cluster, tab) {
  const settled = () => until(async () => (await cluster.api('/api/v1/cluster/placement')).settled);

  await tab.scenario('an operation says what it waits for', async () => {
    await cluster.ctl('cluster', 'add-node', '4', '--peer', await freeAddress(), '--no-wait');
    await tab.open('cluster');
    await tab.sees('laneway ctl cluster cancel add-node-4');
    await until(async () => {
      const [{ waitingFor }] = (await cluster.api('/api/v1/cluster/operations')).operations;
      return (await tab.page.locator('[data-label="Waiting for"]').innerText()) === waitingFor;
    });
    await tab.audit('operations');
    await cluster.ctl('cluster', 'cancel', 'add-node-4');
    await settled();
  });

  // With two replicas, one dead node costs some partitions their quorum, but not the catalog.
  await cluster.ctl('cluster', 'configure', '--replicas', '2');
  await settled();
  /** @type {{partition: string, members: {node: number}[]}[]} */
  const groups = (await cluster.api('/api/v1/raft/status')).groups.slice(1);
  const lost = groups.filter(({ members }) => members.some(({ node }) => node === 3)).map(({ partition }) => partition);

  await tab.scenario('a killed node shows as down, and the surviving replicas as running', async () => {
    await tab.open('cluster');
    await tab.sees(/^Up$/, '[aria-label="Node 3"]');
    const killed = Date.now();
    cluster.processes[2].kill('SIGKILL');
    await tab.sees(/^Down$/, '[aria-label="Node 3"]');
    console.log(`the kill showed after ${Date.now() - killed} ms`);
    // This counts rows: a replica that has just moved away may still run, because only a leader lets it be deleted.
    await until(async () => (await tab.page.locator('tr:has-text("Running, at entry")').count()) === lost.length);
    await tab.audit('cluster');
    await tab.click('link', 'Overview');
    await tab.sees('2 of 3 nodes up');
    await tab.sees(lost.join(', '), '[data-key=attention]');
    await tab.audit('partial');
  });

  await tab.scenario('every view names the missing partitions', async () => {
    const tabsOf = (/** @type {string} */ queue, /** @type {string[]} */ names) => names.map((name) => `queue?queue=${queue}&tab=${name}`);
    for (const view of [
      'overview', 'queues', 'jobs', 'jobs?tab=names', 'dead-letters', 'letters?kind=lane&queue=orders', 'letters?kind=message&queue=emails-dlq', 'queue?kind=realm&queue=default',
      ...tabsOf('orders', ['lanes', 'messages', 'stuck', 'groups', 'settings']),
      ...tabsOf('shipments', ['messages', 'stuck', 'jobs', 'settings']),
      ...tabsOf('notifications', ['webhooks']),
    ]) {
      await tab.open(view);
      await tab.sees(new RegExp(`Partitions? ${lost.join(', ')} (is|are) down`), '#partial');
    }
    for (const view of ['schedules', 'topics']) {
      await tab.open(view);
      await tab.sees(`No ${view}`);
    }
  });

  await tab.scenario('the cluster view needs no quorum', async () => {
    cluster.processes[1].kill('SIGKILL');
    await until(async () => JSON.parse(await cluster.ctl('cluster', 'status', '--json').catch((error) => error.stdout)).groups[0].trouble);
    await tab.open('cluster');
    await tab.sees(/^Down$/, '[aria-label="Node 2"]');
    await tab.sees('Running, at entry', 'tr:has-text("Catalog")');
    await tab.sees('Overview', 'header');
    await tab.audit('no-quorum');
  });

  assert.deepEqual(tab.errors, []);

  // This comes last, because the browser logs each failed request as an error.
  await tab.scenario('losing the serving node marks the view as stale', async () => {
    cluster.processes[0].kill('SIGKILL');
    await tab.sees('may be out of date', 'body');
  });
}

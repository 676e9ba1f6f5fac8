import assert from 'node:assert/strict';
import { once } from 'node:events';
import { hostname } from 'node:os';
import { test } from 'node:test';

import { connect, createQueue, groupFor, until, url } from './support.mjs';

for (const kind of ['lane', 'standard']) {
  test(`${kind}: a busy worker is listed, and its renewals count as contact`, async (t) => {
    const { queue, send } = await createQueue(connect(t), kind);
    await send(1);
    const listed = async () => (await (await fetch(`${url}/v1/overview/workers?queue=${queue.name}`)).json()).workers;
    const done = new AbortController();
    let isBusy = false;
    const handle = async () => {
      isBusy = true;
      if (!done.signal.aborted) await once(done.signal, 'abort');
    };
    const worker = queue.worker(handle, { ...groupFor(queue), prefetch: 0, leaseSeconds: 3 });
    const running = worker.run();
    try {
      await until(() => isBusy);
      const [first] = await listed();
      await until(async () => Date.parse((await listed())[0].lastContactAt) > Date.parse(first.lastContactAt) + 500);
      assert.deepEqual(
        (await listed()).map(({ host, pid, concurrency, consumerGroup }) => [host, pid, concurrency, consumerGroup]),
        [[hostname(), process.pid, 1, kind === 'lane' ? 'g' : null]],
      );
    } finally {
      done.abort();
      worker.stop();
      await running;
    }
  });
}

import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { test } from 'node:test';
import { runInThisContext } from 'node:vm';

import { withBroker } from 'laneway/testing';

test('the examples in the doc comments run', async () => {
  const files = readdirSync('src', { recursive: true }).filter((name) => name.endsWith('.ts'));
  const examples = files.flatMap((name) => [...readFileSync(`src/${name}`, 'utf8').matchAll(/```js\n(.*?)```/gs)]);
  assert.ok(examples.length >= 10);
  await withBroker({}, async (broker) => {
    for (const [, example] of examples) {
      const run = runInThisContext(`async (client, assert) => {${example.replace(/^ *\*/gm, '')}}`);
      await run(broker.client(), assert);
    }
  });
});

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { promisify } from 'node:util';

import ts from 'typescript';

import { connect, contents, isDrained, url } from './support.mjs';

const node = (...args) =>
  promisify(execFile)(process.execPath, args, {
    env: { LANEWAY_URL: url, PORT: '0', LANEWAY_BINARY: process.env.LANEWAY_BINARY, PATH: process.env.PATH },
    timeout: 120_000,
    killSignal: 'SIGKILL',
  });

test('the README prints the result of its job', async () => {
  const [, program] = /^```js\n(.*?)^```/ms.exec(readFileSync('README.md', 'utf8'));
  assert.deepEqual(await node('--input-type=module', '--eval', program), { stdout: '5\n', stderr: '' });
});

test("the manual's tests pass", async () => {
  const [, section] = readFileSync('../../../docs/typescript.md', 'utf8').split('## Test your application');
  const programs = [...section.matchAll(/^```js\n(.*?)^```/gms)];
  assert.equal(programs.length, 2);
  for (const [, program] of programs) {
    const { stdout } = await node('--test-reporter=tap', '--input-type=module', '--eval', program);
    assert.match(stdout, /^# pass 1$/m);
  }
});

test("the manual's agent gets its approval and its children's results", async () => {
  const [, program] = /## Memos and waits.*?^```js\n(.*?)^```/ms.exec(
    readFileSync('../../../docs/typescript.md', 'utf8'),
  );
  const { stdout } = await node('--input-type=module', '--eval', `${program}console.log('finished')`);
  assert.equal(stdout, 'finished\n');
});

test('the page on tenants sets turns and limits, and starts a workflow', async (t) => {
  const printed = [];
  for (const [, program] of readFileSync('../../../docs/tenants.md', 'utf8').matchAll(/^```ts\n(.*?)^```/gms)) {
    const script = ts.transpile(program, { target: ts.ScriptTarget.ES2022, module: ts.ModuleKind.ES2022 });
    printed.push((await node('--input-type=module', '--eval', script)).stdout);
  }
  assert.deepEqual(printed, ['', 'acme\n']);
  const { fairGroups, limits } = await connect(t).messageQueue('exports').info();
  assert.deepEqual([fairGroups, limits], [true, { perKey: { maxInFlight: 2 } }]);
  const { groups } = await (await fetch(`${url}/v1/queues/exports/groups?groupId=acme`)).json();
  assert.deepEqual([groups[0].waiting, groups[0].limit.maxInFlight, groups[0].limit.rate.count], [3, 10, 100]);
});

test('orders', async () => {
  const { stdout } = await node('examples/orders.mjs');
  for (const customer of ['customer-1', 'customer-2', 'customer-3']) {
    assert.deepEqual(stdout.match(new RegExp(`(?<=${customer}: ).*`, 'g')), ['placed', 'paid', 'shipped']);
  }
});

test('jobs', async () => {
  const { stdout } = await node('examples/jobs.mjs');
  assert.match(
    stdout,
    /ada@example.com on attempt 1\n.*busy@example.com on attempt 2\ndead letter {"to":"nobody"}: .*not an address/,
  );
});

test('web', async (t) => {
  const server = node('examples/web.mjs');
  t.after(() => server.child.kill());
  const [line] = await Promise.race([once(server.child.stdout, 'data'), server]);
  const post = async (query) => (await fetch(`${/http\S+/.exec(line)}/signups${query}`, { method: 'POST' })).status;
  assert.deepEqual(
    [await post('?email=ada@example.com'), await post('?email=ada@example.com'), await post('')],
    [202, 202, 400],
  );
  server.child.kill();
  await server;
  assert.deepEqual(await contents(connect(t).messageQueue('signups')), [{ email: 'ada@example.com' }]);
});

test('a CommonJS worker finishes its handler after SIGTERM, and its process then ends', async (t) => {
  const queue = connect(t).laneQueue('signals');
  await queue.send(1);
  const { stdout } = await node(
    '--eval',
    `
    new (require('laneway').Client)().laneQueue('signals').work(async ({ signal }) => {
      process.kill(process.pid, 'SIGTERM');
      await require('node:timers/promises').setTimeout(500, undefined, { signal });
      console.log('finished');
    }, { group: 'g' })`,
  );
  assert.equal(stdout, 'finished\n');
  assert(await isDrained(queue));
});

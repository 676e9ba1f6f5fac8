// How startBroker finds the binary, and what it leaves behind.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, mkdirSync, mkdtempSync, readFileSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';

import { startBroker } from 'laneway/testing';

import { until } from './support.mjs';

const which = (program) => resolve(execFileSync('sh', ['-c', 'command -v "$0"', program], { encoding: 'utf8' }).trim());
const BINARY = which(process.env.LANEWAY_BINARY || 'laneway');

const isDown = (url) =>
  fetch(`${url}/readyz`).then(
    () => false,
    () => true,
  );

/** A project that has the library. As with pnpm's global store, the library cannot see the project's other packages. */
function createProject(t) {
  const root = mkdtempSync(join(tmpdir(), 'laneway project-'));
  t.after(() => rmSync(root, { recursive: true }));
  const at = (path) => join(root, path);
  for (const folder of ['app/node_modules', 'path', 'tmp']) mkdirSync(at(folder), { recursive: true });
  for (const file of ['dist', 'package.json']) cpSync(file, at(`store/laneway/${file}`), { recursive: true });
  symlinkSync(resolve('node_modules'), at('store/laneway/node_modules'));
  symlinkSync(at('store/laneway'), at('app/node_modules/laneway'));
  symlinkSync(which('rm'), at('path/rm'));

  const write = (path, content) => {
    mkdirSync(dirname(at(path)), { recursive: true });
    writeFileSync(at(path), content, { mode: 0o755 });
    return at(path);
  };
  const project = {
    leftovers: () => readdirSync(at('tmp')),
    /** A launcher that notes its name, and runs the real broker as its child. */
    script: (name) =>
      write(
        `${name}/laneway`,
        `#!/bin/sh\necho ${name} > '${at('started')}'\n'${BINARY}' "$@" &\ntrap "kill $!; wait" TERM\nwait`,
      ),
    serverPackage: (folder, body) =>
      write(`${folder}/node_modules/laneway-server/index.js`, `exports.binaryPath = () => { ${body} };`),
    /** Runs a CommonJS program that starts a broker, and then evaluates `then`. */
    async run(then, variables = {}) {
      const program = `require('laneway/testing').startBroker().then(
        (broker) => { require('node:fs').writeSync(1, broker.url); return ${then}; },
        (error) => console.log(error.message))`;
      const env = { PATH: at('path'), TMPDIR: at('tmp'), ...variables };
      const stdio = ['ignore', 'pipe', 'inherit'];
      const child = spawn(process.execPath, ['--eval', program], { cwd: at('app'), env, stdio, detached: true });
      const [output, [code, signal]] = await Promise.all([text(child.stdout), once(child, 'exit')]);
      return { output: output.trim(), end: code ?? signal };
    },
    async started(variables) {
      assert.match((await project.run('broker.stop()', variables)).output, /^http:/);
      return readFileSync(at('started'), 'utf8').trim();
    },
  };
  return project;
}

test('its client ignores the environment, and stop ends the workers and the broker', async (t) => {
  Object.assign(process.env, { LANEWAY_URL: 'not a URL', LANEWAY_TOKEN: 'not a token', LANEWAY_CA_FILE: 'absent' });
  t.after(() => ['URL', 'TOKEN', 'CA_FILE'].forEach((name) => delete process.env[`LANEWAY_${name}`]));
  const broker = await startBroker();
  assert((await fetch(`${broker.url}/readyz`)).ok);
  const jobs = broker.client({ bigints: true }).messageQueue('jobs');
  const next = jobs.job('next', ({ n }) => n + 1n);
  const working = jobs.jobWorker().run();
  assert.equal(await (await next.send({ n: 2n ** 60n })).result(), 2n ** 60n + 1n);
  await broker.stop();
  await working;
  assert(await isDown(broker.url));
  await broker.stop();
});

test("the variable comes first, then the project's package, the library's neighbour and PATH", async (t) => {
  const project = createProject(t);
  project.script('path');
  assert.equal(await project.started(), 'path');
  for (const folder of ['store', 'app']) {
    project.serverPackage(folder, `return ${JSON.stringify(project.script(`${folder}-package`))}`);
    assert.equal(await project.started(), `${folder}-package`);
  }
  assert.equal(await project.started({ LANEWAY_BINARY: project.script('variable') }), 'variable');
  assert.deepEqual(project.leftovers(), []);
});

test('without a binary, one sentence says what to do', async (t) => {
  await assert.rejects(startBroker({ binary: join(tmpdir(), 'no-such-laneway') }), /no-such-laneway.*LANEWAY_BINARY/);
  const project = createProject(t);
  assert.match(
    (await project.run('0')).output,
    /^cannot start laneway: [^.\n]*install the package laneway-server[^.\n]*$/,
  );
  project.serverPackage('app', "throw new Error('build it from source')");
  assert.equal((await project.run('0')).output, 'cannot start laneway: build it from source');
  assert.deepEqual(project.leftovers(), []);
  project.script('path');
  assert.equal(await project.started(), 'path');
});

for (const [what, then, expectedEnd] of [
  ['forgets to stop it', "broker.client().laneQueue('orders').send(1)", 0],
  ['throws', "(process.on('uncaughtException', () => process.exit(3)), Promise.reject(new Error()))", 3],
  ['gets Ctrl-C', "process.kill(-process.pid, 'SIGINT')", 'SIGINT'],
  ['is killed with its group', "process.kill(-process.pid, 'SIGKILL')", 'SIGKILL'],
]) {
  test(`the broker and its data go if the test's process ${what}`, async (t) => {
    const project = createProject(t);
    const { output, end } = await project.run(then, { LANEWAY_BINARY: project.script('variable') });
    assert.match(output, /^http:/);
    assert.equal(end, expectedEnd);
    await until(async () => project.leftovers().length === 0 && (await isDown(output)));
  });
}

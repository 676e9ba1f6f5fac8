// Tests the launcher with a script in place of the broker. `cargo xtask dist --check` also runs it with the real one.

import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, cpSync, mkdirSync, mkdtempSync, realpathSync, rmSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { createInterface } from 'node:readline';
import { after, test } from 'node:test';
import { setTimeout } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

const PACKAGE = `laneway-server-${process.platform}-${process.arch}`;
const OPTIONS = { timeout: 60_000 };

/** Prints each signal that it gets, and exits with code 7 after SIGTERM. */
const SIGNAL_PRINTER = `#!${process.execPath}
for (const signal of ['SIGINT', 'SIGHUP', 'SIGCONT']) process.on(signal, () => console.log(signal));
process.on('SIGTERM', () => { console.log('SIGTERM'); process.exit(7); });
setTimeout(() => {}, ${OPTIONS.timeout});
console.log('ready');
`;

const root = realpathSync(mkdtempSync(join(tmpdir(), 'laneway-launcher-')));
after(() => rmSync(root, { recursive: true }));

/**
 * Lays out a project as npm would.
 * @param {string} [script] The broker. Without it, the platform's package is missing.
 */
function install(script) {
  const modules = join(mkdtempSync(join(root, 'project-')), 'node_modules');
  cpSync(fileURLToPath(new URL('..', import.meta.url)), join(modules, 'laneway-server'), { recursive: true });
  const binary = join(modules, PACKAGE, 'bin/laneway');
  if (script !== undefined) {
    mkdirSync(dirname(binary), { recursive: true });
    writeFileSync(binary, script, { mode: 0o755 });
  }
  return { launcher: join(modules, 'laneway-server/bin.js'), binary };
}

/** Starts the launcher in a process group of its own, as a shell does. */
async function start() {
  const child = spawn(process.execPath, [install(SIGNAL_PRINTER).launcher], {
    stdio: ['ignore', 'pipe', 'inherit'],
    detached: true,
  });
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const next = async () => (await lines.next()).value;
  const exit = once(child, 'exit');
  assert.equal(await next(), 'ready');
  // Once it has passed on a signal, the launcher has finished starting.
  child.kill('SIGHUP');
  assert.equal(await next(), 'SIGHUP');
  return { child, pid: Number(child.pid), next, exit };
}

/** @param {string[]} args */
function failure(...args) {
  const { status, stdout, stderr } = spawnSync(process.execPath, args, { encoding: 'utf8' });
  assert.deepEqual({ status, stdout }, { status: 1, stdout: '' });
  assert.match(stderr, /^[^\n]+\.\n$/);
  return stderr;
}

test('binaryPath returns the binary of the platform package', () => {
  const { launcher, binary } = install('');
  assert.equal(createRequire(launcher)('laneway-server').binaryPath(), binary);
});

test('arguments, input, output and the exit code pass through', () => {
  const { launcher } = install('#!/bin/sh\nprintf "[%s]" "$@"; cat; echo oops >&2; exit 3');
  const args = [launcher, '--help', 'a b', '', '$HOME'];
  const { status, stdout, stderr } = spawnSync(process.execPath, args, { input: 'in', encoding: 'utf8' });
  assert.deepEqual({ status, stdout, stderr }, { status: 3, stdout: '[--help][a b][][$HOME]in', stderr: 'oops\n' });
});

test('a signal that ends the broker also ends the launcher', () => {
  for (const name of ['TERM', 'KILL']) {
    const { launcher } = install(`#!/bin/sh\nkill -${name} $$`);
    assert.equal(spawnSync(process.execPath, [launcher]).signal, `SIG${name}`);
  }
});

test('the launcher passes on SIGTERM and waits for the broker', OPTIONS, async () => {
  const { child, next, exit } = await start();
  child.kill('SIGTERM');
  assert.equal(await next(), 'SIGTERM');
  assert.deepEqual(await exit, [7, null]);
});

test('each Ctrl-C reaches the broker once, even if npm repeats it', OPTIONS, async () => {
  const { child, pid, next, exit } = await start();
  for (let press = 0; press < 2; press++) {
    process.kill(-pid, 'SIGINT');
    child.kill('SIGINT');
    assert.equal(await next(), 'SIGINT');
    // Longer than the launcher's window for duplicates.
    await setTimeout(400);
  }
  child.kill('SIGTERM');
  assert.equal(await next(), 'SIGTERM');
  await exit;
});

test('Ctrl-Z suspends the broker until the launcher continues', OPTIONS, async () => {
  const { child, pid, next, exit } = await start();
  const stopped = () =>
    spawnSync('ps', ['-A', '-o', 'pid=,ppid=,stat='], { encoding: 'utf8' })
      .stdout.split('\n')
      .map((line) => line.trim().split(/ +/))
      .filter(([own, parent, state]) => [own, parent].includes(String(pid)) && state.startsWith('T'));
  process.kill(-pid, 'SIGTSTP');
  while (stopped().length < 2) await setTimeout(20);
  process.kill(-pid, 'SIGCONT');
  assert.equal(await next(), 'SIGCONT');
  child.kill('SIGTERM');
  assert.deepEqual(await exit, [7, null]);
});

test("the broker stops when the launcher's process group is killed", OPTIONS, async () => {
  const { pid, next } = await start();
  process.kill(-pid, 'SIGKILL');
  const lines = [];
  for (let line = await next(); line !== undefined; line = await next()) lines.push(line);
  assert.equal(lines.at(-1), 'SIGTERM');
});

test('an unsupported platform gets one sentence', () => {
  const { launcher } = install('');
  const pretend = (/** @type {string} */ platform) =>
    `--import=data:text/javascript,Object.defineProperty(process, 'platform', { value: '${platform}' });` +
    'process.report.getReport = () => ({ header: {} });';
  assert.match(failure(pretend('win32'), launcher), /no binary for win32-\w+, so run the broker in WSL/);
  assert.match(failure(pretend('linux'), launcher), /no binary for linux-\w+-musl, so run/);
});

test('a missing platform package gets one sentence', () => {
  assert.match(failure(install().launcher), new RegExp(`${PACKAGE} .* is missing, so install it`));
});

test('a binary that cannot start gets one sentence', () => {
  const { launcher, binary } = install('');
  chmodSync(binary, 0o644);
  assert.match(failure(launcher), /EACCES.*install laneway-server again/);
});

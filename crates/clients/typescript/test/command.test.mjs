// The worker command, with and without child processes.
import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';

import { RawJson } from 'laneway';

import { connect, range, until, url } from './support.mjs';

const BIN = fileURLToPath(new URL('../dist/bin.js', import.meta.url));
const MODULES = fileURLToPath(new URL('modules', import.meta.url));
let queues = 0;

const newFolder = () => mkdtempSync(join(tmpdir(), 'laneway-command-'));
const start = (t, ...args) => startIn(t, MODULES, ...args);

function startIn(t, cwd, ...args) {
  const folder = newFolder();
  const [name, file, broken] = [`command${queues++}`, join(folder, 'go'), join(folder, 'broken')];
  const env = { ...process.env, LANEWAY_URL: url, QUEUE: name, BROKEN_IF: broken };
  const child = spawn(process.execPath, [BIN, ...args], { cwd, env, stdio: ['ignore', 'ignore', 'pipe'] });
  t.after(() => (child.kill('SIGKILL'), rmSync(folder, { recursive: true })));
  const client = connect(t);
  const declared = {};
  const send = (job, args, queue = name) =>
    (declared[job] ??= client.messageQueue(queue).job(job, () => {})).send(args);
  const worker = { client, child, name, file, broken, send, log: '', exit: once(child, 'close') };
  child.stderr.setEncoding('utf8').on('data', (text) => (worker.log += text));
  return worker;
}

/** The fixtures report their process as progress. */
async function pidOf(handle) {
  await until(async () => (await handle.status()).progress);
  return (await handle.status()).progress;
}

/** An orphan stays a zombie until something reaps it. */
const hasEnded = (pid) =>
  /^Z?$/.test(spawnSync('ps', ['-o', 'stat=', '-p', String(pid)], { encoding: 'utf8' }).stdout.trim()[0] ?? '');

for (const mode of ['--concurrency', '--processes']) {
  test(`${mode}: it serves several modules and queues, logs a line per attempt, and stops cleanly`, async (t) => {
    const worker = start(t, 'jobs.mjs', './more.cjs', mode, '2');
    const { send, name, file, child } = worker;
    assert.equal((await (await send('pid')).result()) === child.pid, mode === '--concurrency');
    assert.equal(await (await send('shared')).result(), 'same queue');
    assert.equal(await (await send('more', {}, `${name}-more`)).result(), 'other queue');
    assert.equal(await (await send('resume')).result(), 3);
    const text = 'a\nb \u001b[2J\u009b\u202e"';
    const rejected = await send('reject', { text });
    await assert.rejects(rejected.result(), { state: 'failed' });
    await assert.rejects((await send('throw')).result(), { error: /Cannot read properties of null/ });

    const waiting = await send('wait', { file });
    const pid = await pidOf(waiting);
    // A service manager signals all processes.
    for (const target of new Set([child.pid, pid])) process.kill(target, 'SIGTERM');
    writeFileSync(file, '');
    assert.deepEqual(await worker.exit, [0, null]);
    assert.equal(await waiting.result(), 1);
    assert(hasEnded(pid));

    const lines = worker.log.split('\n').filter((line) => /^\d/.test(line));
    assert.equal(worker.log.match(/^laneway: the job "\w+" of "\w+" failed for the last time/gm).length, 2);
    assert(!worker.log.includes('\u001b'));
    const events =
      'serving serving succeeded succeeded succeeded failed succeeded dead-lettered dead-lettered succeeded';
    assert.equal(lines.map((line) => line.split(' ')[2]).join(' '), events);
    assert(lines[7].includes(` queue=${name} job=reject id=${rejected.id} attempt=1 seconds=`), lines[7]);
    assert(lines[7].includes(String.raw` error="a\nb \u001b[2J\u009b\u202e\""`), lines[7]);
    assert.match(lines[8], / at=\S+jobs\.mjs:\d+"?$/);
  });

  test(`${mode}: a RetryAfter keeps its cause, and a stop settles the jobs that ignore it`, async (t) => {
    const { send, client, name, file, child, exit } = start(t, 'jobs.mjs', mode, '2', '--shutdown-timeout', '0');
    const queue = client.messageQueue(name);
    await assert.rejects((await send('busy')).result());
    await until(async () => (await queue.deadLetters()).length > 0);
    assert.equal((await queue.deadLetters())[0].failures[0].errorClass, 'RangeError');

    const wait = queue.declare('wait');
    const handles = await Promise.all([1, 2].map((maxAttempts) => wait.send({ file }, { maxAttempts })));
    await Promise.all(handles.map(pidOf));
    child.kill('SIGTERM');
    assert.deepEqual(await exit, [0, null]);
    assert.equal((await handles[1].status()).state, 'ready');
    await assert.rejects(handles[0].result(), { error: 'interrupted by shutdown' });
  });
}

test('it logs each outcome of a backlog', async (t) => {
  const worker = start(t, 'jobs.mjs');
  const handles = await Promise.all(range(300).map(() => worker.send('pid')));
  const line = /^\S+Z INFO succeeded queue=\S+ job=pid id=(\S+) attempt=1 seconds=\d+\.\d{3}$/gm;
  const logged = () => Array.from(worker.log.matchAll(line), ([, id]) => id);
  await until(() => logged().length >= handles.length);
  assert.deepEqual(logged().sort(), handles.map(({ id }) => id).sort());
});

test('an unhandled rejection fails only its job, and another uncaught error ends the process', async (t) => {
  const worker = start(t, 'jobs.mjs');
  const { send, file } = worker;
  const neighbour = await send('wait', { file });
  await pidOf(neighbour);
  await assert.rejects((await send('forget', {})).result(), { error: /Cannot read properties of null/ });
  const ended = await send('forget', { file });
  await ended.result();
  writeFileSync(file, '');
  await until(() => worker.log.includes(`unhandled-rejection queue=${worker.name} job=forget id=${ended.id}`));
  assert.equal(await neighbour.result(), 1);
  await send('timer');
  assert.deepEqual(await worker.exit, [1, null]);
});

test("an application's own listener keeps its unhandled rejections", async (t) => {
  const worker = start(t, 'jobs.mjs', 'listener.mjs');
  await (await worker.send('forget', {})).result();
  await until(() => worker.log.includes('my own listener'));
});

for (const mode of ['strict', 'throw']) {
  test(`with --unhandled-rejections=${mode}, a rejection ends the process`, async (t) => {
    const { NODE_OPTIONS = '' } = process.env;
    process.env.NODE_OPTIONS = `--unhandled-rejections=${mode}`;
    const { send, exit } = start(t, 'jobs.mjs');
    process.env.NODE_OPTIONS = NODE_OPTIONS;
    await send('forget', {});
    assert.deepEqual(await exit, [1, null]);
  });
}

test('a child that dies, passes its timeout or is cancelled is replaced, and the others keep their attempt', async (t) => {
  const { send, file } = start(t, 'jobs.mjs', '--processes', '2', '--lease', '9');
  const neighbour = await send('wait', { file });
  await pidOf(neighbour);
  await assert.rejects((await send('exit')).result(), { error: "the job's process exited with code 3" });

  const overrun = await send('overrun');
  await assert.rejects(overrun.result(), { error: 'the handler timed out after 1000 ms' });
  const overrunPid = await pidOf(overrun);
  await until(() => hasEnded(overrunPid));

  const blocked = await send('block');
  const blockedPid = await pidOf(blocked);
  await blocked.cancel();
  await until(() => hasEnded(blockedPid));

  const [first, second] = [await (await send('pid')).result(), await (await send('pid')).result()];
  assert.equal(first, second);
  writeFileSync(file, '');
  assert.equal(await neighbour.result(), 1);
});

test('the parent renews the lease of a child that blocks, and its death ends the child', async (t) => {
  const { send, child } = start(t, 'jobs.mjs', '--processes', '1', '--lease', '3');
  assert.equal(await (await send('block', { ms: 4_000 })).result(), 1);
  const pid = await pidOf(await send('block'));
  child.kill('SIGKILL');
  await until(() => hasEnded(pid));
});

test("a job's program ends when the worker is killed", async (t) => {
  const { send, child } = start(t, 'jobs.mjs', '--processes', '1');
  const pid = await pidOf(await send('program'));
  t.after(() => hasEnded(pid) || process.kill(pid, 'SIGKILL'));
  child.kill('SIGKILL');
  await until(() => hasEnded(pid));
});

test("the error of a handler's timer is kept", async (t) => {
  const { send, client, name } = start(t, 'jobs.mjs', '--processes', '1');
  await assert.rejects((await send('timer')).result(), { error: /uncaught error: Cannot read properties of null/ });
  const [{ errorClass, stack }] = (await client.messageQueue(name).deadLetters())[0].failures;
  assert.equal(errorClass, 'TypeError');
  assert.match(stack, /jobs\.mjs:\d+/);
});

test('a child that hangs while it loads the modules fails the job', async (t) => {
  const worker = start(t, 'jobs.mjs', '--processes', '1', '--start-timeout', '2');
  await until(() => worker.log.includes('serving'));
  writeFileSync(`${worker.broken}-hangs`, '');
  const handle = await worker.send('throw');
  await assert.rejects(handle.result({ timeoutMs: 60_000 }), { error: /did not load the modules within 2000 ms/ });
});

test('a child gets and returns a bigint', async (t) => {
  const { send, client } = start(t, 'bigints.mjs', '--processes', '1');
  const { id } = await send('next', new RawJson('{"id":9007199254740993}'));
  assert.equal(await client.job(id).result(), 9_007_199_254_740_994n);
});

test('a job that is cancelled just before it returns is logged as cancelled', async (t) => {
  const worker = start(t, 'jobs.mjs');
  const handle = await worker.send('wait', { file: worker.file });
  await pidOf(handle);
  await handle.cancel();
  writeFileSync(worker.file, '');
  await until(() => worker.log.includes(handle.id));
  assert.match(worker.log, /INFO cancelled /);
  assert.doesNotMatch(worker.log, /succeeded/);
});

test('a stop kills a child after the shutdown timeout, and returns its job', async (t) => {
  const { send, child, exit } = start(t, 'jobs.mjs', '--processes', '1', '--shutdown-timeout', '0');
  const handle = await send('block');
  const pid = await pidOf(handle);
  child.kill('SIGINT');
  assert.deepEqual(await exit, [0, null]);
  assert(hasEnded(pid));
  assert.equal((await handle.status()).state, 'ready');
});

test('a worker that waits after Ctrl-C says so, and a second one ends it', async (t) => {
  const worker = start(t, 'jobs.mjs');
  await pidOf(await worker.send('wait', { file: worker.file }));
  worker.child.kill('SIGINT');
  await until(() => worker.log.includes('press Ctrl-C again'));
  worker.child.kill('SIGINT');
  assert.deepEqual(await worker.exit, [null, 'SIGINT']);
});

test('it serves handlers and imported jobs, runs middleware in children, and replaces those that leak', async (t) => {
  const limits = ['--max-jobs-per-process', '2', '--max-memory-per-process', '200'];
  const worker = start(t, 'service.mjs', '--processes', '1', ...limits);
  const { client, name } = worker;
  await client.laneQueue(`${name}-lanes`).send('order');
  const queue = client.messageQueue(`${name}-service`);
  const leak = async (mib) => (await queue.declare('leak').send(mib, { attributes: { tenant: 'acme' } })).result();
  const [[first, tenant], [second], [third], [fourth]] = [await leak(0), await leak(0), await leak(200), await leak(0)];
  assert.deepEqual([tenant, first === second, new Set([second, third, fourth]).size], ['acme', true, 3]);
  await queue.declare('throw').send();
  await until(() => /reported TypeError: .*\n.*service\.mjs/.test(worker.log) && worker.log.includes('handled order'));
  assert.match(worker.log, /serving queue=\S+-more /);
  await until(() => [first, third, fourth].every(hasEnded));
});

test('a job with one attempt that kills its worker is not run again', async (t) => {
  const { client, name, exit } = start(t, 'service.mjs', '--lease', '1');
  const handle = await client.messageQueue(`${name}-service`).declare('kill', { maxAttempts: 1 }).send();
  assert.deepEqual(await exit, [null, 'SIGKILL']);
  await assert.rejects(handle.result({ timeoutMs: 60_000 }), { state: 'failed', error: 'lease expired' });
});

test('it names the schedules that no job declares, and prunes only those', async (t) => {
  const client = connect(t);
  for (const flags of [[], ['--prune-schedules']]) {
    const queue = `command${queues}-service`;
    await client.messageQueue(queue).create({ deadLetterQueue: `${queue}-dead` });
    const schedules = { [`${queue}.gone`]: 'gone', [`${queue}.foreign`]: 'foreign', [`own-${queue}`]: 'leak' };
    for (const [name, job] of Object.entries(schedules))
      await client.schedule(name).put({}, { queue, cron: '@yearly', attributes: { job } });
    const worker = start(t, 'service.mjs', '--queue', queue, ...flags);
    await (await worker.send('leak', 0, queue)).result();
    await until(() => worker.log.includes('succeeded'));
    assert.deepEqual(worker.log.match(/(?<=no job declares the schedule ")[^"]+/g), [`${queue}.gone`]);
    assert.equal((await client.schedules()).filter((each) => each.queue === queue).length, 3 - flags.length);
  }
});

test('--reload restarts it after a change, also after a broken one', async (t) => {
  const folder = newFolder();
  t.after(() => rmSync(folder, { recursive: true }));
  // Many editors save by renaming.
  const save = (result) => {
    const client = `new (require(${JSON.stringify(join(BIN, '../index.js'))}).Client)()`;
    writeFileSync(join(folder, 'next'), `${client}.messageQueue(process.env.QUEUE).job('job', () => ${result});`);
    renameSync(join(folder, 'next'), join(folder, 'jobs.cjs'));
  };
  save('process.pid');
  const worker = startIn(t, folder, 'jobs.cjs', '--reload');
  const first = await (await worker.send('job')).result();
  save('(');
  await until(() => worker.log.includes('waiting for a change'));
  save('-process.pid');
  const second = -(await (await worker.send('job')).result());
  worker.child.kill('SIGTERM');
  assert.deepEqual(await worker.exit, [0, null]);
  assert(second > 0 && hasEnded(first) && hasEnded(second));
});

test('a module may change the folder', async (t) => {
  const { send } = start(t, 'moving.cjs', 'jobs.mjs', '--processes', '1');
  assert(await (await send('pid')).result({ timeoutMs: 60_000 }));
});

test('a child that cannot load the modules costs no attempt', async (t) => {
  const worker = start(t, 'jobs.mjs', '--processes', '1');
  await until(() => worker.log.includes('serving'));
  writeFileSync(worker.broken, '');
  const handle = await worker.send('block', { ms: 0 });
  await until(() => worker.log.includes('before it could run a job'));
  rmSync(worker.broken);
  assert.equal(await handle.result(), 1);
});

test('mistakes end it with a message and the code 2', async (t) => {
  for (const [args, message] of [
    [[], /name at least one module/],
    [['missing.js'], /cannot load missing\.js: there is no such file/],
    [['../../README.md'], /cannot load \S+README\.md: TypeError.*Unknown file extension/],
    [['../../dist/index.js'], /declare no jobs/],
    [['jobs.mjs', '--queue', 'other'], /no jobs for the queue 'other', only for command\d+/],
    [['jobs.mjs', '--processes', '0'], /--processes must be a number from 1/],
    [['jobs.mjs', '--max-jobs-per-process', '1'], /need --processes/],
    [['jobs.mjs', '--on-timeout', 'kill'], /--on-timeout must be 'retry' or 'wait'/],
    [['jobs.mjs', '--health-port', '65536'], /--health-port must be a number from 1 to 65535/],
    [['jobs.mjs', '--health-host', '127.0.0.1'], /--health-host needs --health-port/],
    [['jobs.mjs', '--until-empty', '--reload'], /not both/],
    [['jobs.mjs', '--log-to', 'file'], /--log-to must be 'stderr' or 'logger'/],
    [['jobs.mjs', '--threads'], /Unknown option '--threads'/],
  ]) {
    const worker = start(t, ...args);
    assert.deepEqual(await worker.exit, [2, null]);
    assert.match(worker.log, message);
  }
});

test('--prefetch lets a job wait for the only handler', async (t) => {
  const { send, file } = start(t, 'jobs.mjs', '--concurrency', '1', '--prefetch', '1');
  for (const handle of [await send('wait', { file }), await send('wait', { file })])
    await until(async () => (await handle.status()).state === 'running');
});

// What an operator expects of the worker command: probes, batch runs, stops, logs and memory.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';

import { Client } from 'laneway';
import { inline, testJob } from 'laneway/testing';

import { NO_LEADER, connect, freePort, isDrained, range, startProxy, timelineOf, until, url } from './support.mjs';

const FILES = ['../dist/bin.js', 'modules/operations.mjs'].map((path) => fileURLToPath(new URL(path, import.meta.url)));
let queues = 0;

/** `start` runs the command. `go` ends the jobs that wait. */
function setUp(t) {
  const [folder, name] = [mkdtempSync(join(tmpdir(), 'laneway-operations-')), `operations${queues++}`];
  const queue = connect(t).messageQueue(name);
  const [GO, jobs] = [join(folder, 'go'), {}];
  const worker = {
    queue,
    stdout: '',
    stderr: '',
    send: (job, args = {}, options = {}) => (jobs[job] ??= queue.declare(job)).send(args, options),
    go: (suffix = '') => writeFileSync(GO + suffix, ''),
    printed: (level) =>
      worker.stdout
        .split('\n')
        .slice(0, -1)
        .map((line) => JSON.parse(line))
        .filter((line) => !level || line.level === level),
    start(flags = [], variables = {}, nodeFlags = []) {
      const env = { ...process.env, LANEWAY_URL: url, QUEUE: name, GO, ...variables };
      const child = (worker.child = spawn(process.execPath, [...nodeFlags, ...FILES, ...flags], { env }));
      t.after(() => child.kill('SIGKILL'));
      for (const stream of ['stdout', 'stderr'])
        child[stream].setEncoding('utf8').on('data', (text) => (worker[stream] += text));
      worker.exit = once(child, 'close');
      return worker;
    },
  };
  t.after(() => rmSync(folder, { recursive: true }));
  return worker;
}

const hasStarted = (handle) => until(async () => (await handle.status()).progress);

test('with --processes, large progress fails no job, and only the worker calls a job unknown', async (t) => {
  const worker = setUp(t);
  const [report, lookalike] = [await worker.send('report'), await worker.send('lookalike', {}, { maxAttempts: 1 })];
  worker.start(['--processes', '1']);
  await report.result();
  await assert.rejects(lookalike.result(), { error: 'unknown job "x"' });
  assert.equal((await timelineOf(lookalike)).length, 1);
  await until(() => worker.printed('warn').length > 0);
  assert.match(
    worker
      .printed('warn')
      .map(({ text }) => text)
      .join('\n'),
    /^[^\n]*without its latest progress[^\n]*$/,
  );
});

async function startProbed(t, flags, variables, nodeFlags) {
  const port = await freePort();
  const address = ['--health-port', String(port), '--health-host', '127.0.0.1'];
  const worker = setUp(t).start([...address, ...flags], variables, nodeFlags);
  const ask = async (path, method = 'GET') => {
    const response = await fetch(`http://127.0.0.1:${port}${path}`, { method }).catch(() => undefined);
    return response ? `${response.status} ${(await response.text()).trim()}` : '';
  };
  const says = (path, pattern) => until(async () => pattern.test(await ask(path)));
  return Object.assign(worker, { port, ask, says });
}

test('it is ready from its first receive until a stop, and an outage fails neither probe', async (t) => {
  let [isDown, refusals] = [true, 0];
  const proxy = await startProxy(t, () => (isDown && ++refusals ? NO_LEADER : undefined));
  const worker = await startProbed(t, [], { LOADS_SLOWLY: '1', LANEWAY_URL: proxy.url });
  const { ask, says, port } = worker;
  await says('/readyz', /^503 loading the modules$/);
  assert.equal(await ask('/livez'), '200 ok');
  worker.go();
  await says('/readyz', /^503 waiting for the broker$/);
  assert.equal(await ask('/livez'), '200 ok');
  isDown = false;
  await says('/readyz', /^200 ok$/);
  assert.deepEqual([await ask('/'), await ask('/livez', 'POST')], ['404 use /livez or /readyz', '405 use GET']);

  const second = setUp(t).start(['--health-port', String(port), '--health-host', '127.0.0.1']);
  assert.deepEqual(await second.exit, [2, null]);
  assert.match(second.stderr, /cannot listen on --health-port \d+: .*EADDRINUSE/);

  await hasStarted(await worker.send('save'));
  [isDown, refusals] = [true, 0];
  proxy.server.closeAllConnections();
  await until(() => refusals > 2);
  assert.deepEqual([await ask('/livez'), await ask('/readyz?verbose')], ['200 ok', '200 ok']);
  worker.child.kill('SIGTERM');
  await says('/readyz', /^503 stopping$/);
  assert.equal(await ask('/livez'), '200 ok');
});

test("the probes work where only the main thread can read the package, as with Yarn's archives", async (t) => {
  const preload = `
    import threads from 'node:worker_threads';
    threads.Worker = class extends threads.Worker {
      constructor(source, options) {
        super(options.eval ? source : source + '.missing', options);
      }
    };`;
  const worker = await startProbed(t, [], {}, ['--import', `data:text/javascript,${encodeURIComponent(preload)}`]);
  await until(() => worker.stderr);
  assert.equal(await worker.ask('/livez'), '200 ok', worker.stderr);
});

test('a loop that is blocked for a lease is not live, unless a handler is within its timeout', async (t) => {
  const [patient, stuck] = [await startProbed(t, ['--lease', '1']), await startProbed(t, ['--lease', '1'])];
  await patient.send('block-in-time');
  await until(() => patient.printed('blocking').length > 0);
  await stuck.send('block');
  await until(() => stuck.printed('blocking').length > 0);
  await stuck.says('/livez', /^503 the event loop has been blocked for ([2-9]|\d\d) s$/);
  assert.equal(await patient.ask('/livez'), '200 ok');
  stuck.go();
  await stuck.says('/livez', /^200 ok$/);
});

test('it is not live while every handler is past its timeout', async (t) => {
  const worker = await startProbed(t, ['--concurrency', '2']);
  await worker.send('hang');
  await until(() => worker.stdout.includes('runs on after its timeout'));
  assert.equal(await worker.ask('/livez'), '200 ok');
  await worker.send('hang');
  await worker.says('/livez', /^503 every handler of the queue "operations\d+" is past its timeout$/);
  worker.go();
  await worker.says('/livez', /^200 ok$/);
});

test('--until-empty outlasts an outage, runs a follow-up in another queue, and leaves what is due later', async (t) => {
  const worker = setUp(t);
  const handles = [await worker.send('first'), await worker.send('later'), await worker.send('postpone')];
  handles.push(await worker.send('group', {}, { delayMs: 3_600_000 }));
  await connect(t).messageQueue(`${worker.queue.name}-next`).create();
  let receives = 0;
  const proxy = await startProxy(t, ({ path }) => {
    // A consumer's key may not read a queue's counts.
    if (!path.match(/\/(receive|ack|nack|release|visibility|messages)$/) && path.startsWith('/v1/'))
      return { status: 403 };
    return path.endsWith('/receive') && ++receives <= 4 ? NO_LEADER : undefined;
  });
  assert.deepEqual(await worker.start(['--until-empty'], { LANEWAY_URL: proxy.url }).exit, [0, null], worker.stderr);
  const states = await Promise.all(handles.map(async (handle) => (await handle.status()).state));
  assert.deepEqual([states, worker.printed('last').length], [['succeeded', 'waiting', 'ready', 'waiting'], 1]);
  assert.match(worker.stderr, /INFO empty\n$/);
});

for (const mode of ['--concurrency', '--processes']) {
  test(`${mode}: a cancelled handler has --cancel-timeout to save its state, and no longer`, async (t) => {
    const worker = setUp(t).start([mode, '2', '--shutdown-timeout', '0', '--cancel-timeout', '2']);
    const handles = [await worker.send('save', { ms: 100 }), await worker.send('save', { ms: 9_000 })];
    await Promise.all(handles.map(hasStarted));
    worker.child.kill('SIGTERM');
    assert.deepEqual(await worker.exit, [0, null]);
    const statuses = await Promise.all(handles.map((handle) => handle.status()));
    assert.deepEqual(
      statuses.map(({ state, attempts, progress }) => `${state} ${attempts} ${progress}`),
      ['ready 0 saved', 'ready 0 started'],
    );
  });

  test(`${mode}: a job reads its group`, async (t) => {
    const worker = setUp(t);
    await worker.queue.create({ fairGroups: true });
    worker.start([mode, '1']);
    assert.equal(await (await worker.send('group', {}, { group: 'acme' })).result(), 'acme');
    assert.equal(await (await worker.send('group')).result(), null);
  });
}

for (const [mode, verb, PURGES] of [
  ['--concurrency', 'pauses', ''],
  ['--processes', 'purges', '1'],
]) {
  test(`${mode}: no job starts after the only handler ${verb} its queue`, async (t) => {
    const worker = setUp(t);
    await Promise.all(range(200).map((n) => worker.send('quick', n)));
    const proxy = await startProxy(t);
    const flags = [mode, '1', '--until-empty', '--queue', worker.queue.name];
    assert.deepEqual(await worker.start(flags, { PURGES, LANEWAY_URL: proxy.url }).exit, [0, null]);
    assert.equal(worker.printed().at(-1).level, 'stopped');
    assert(proxy.requests.some(({ body }) => body.includes('"prefetch"')));
    assert.equal(await isDrained(worker.queue), verb === 'purges');
  });
}

test('a job has its group in the test modes', async (t) => {
  const job = new Client({ urls: url }).messageQueue('q').job('group', (_, { group }) => group);
  assert.equal(await job.run({}, testJob({ group: 'acme' })), 'acme');
  t.after(inline().stop);
  assert.equal(await (await job.send({}, { group: 'acme' })).result(), 'acme');
});

test("a job that outlasts a stop is ready, and does not run beside the application's exit listener", async (t) => {
  const worker = setUp(t).start(['--shutdown-timeout', '0', '--cancel-timeout', '0']);
  const handle = await worker.send('tick', {}, { uniqueKey: 'report' });
  await hasStarted(handle);
  worker.child.kill('SIGTERM');
  await until(() => worker.printed('exiting').length > 0);
  assert.equal((await handle.status()).attempts, 0);
  await until(async () => (await handle.status()).state === 'ready');
  worker.go();
  assert.deepEqual(await worker.exit, [0, null]);
  assert.equal(worker.printed().at(-1).level, 'exiting');
});

test("a stop does not wait for a job's own worker, and a finished one is not kept", async (t) => {
  const worker = setUp(t).start(['--shutdown-timeout', '0', '--cancel-timeout', '0'], {}, ['--expose-gc']);
  await (await worker.send('listen', { stops: true })).result();
  assert.equal(await (await worker.send('held')).result(), 0);
  await hasStarted(await worker.send('listen'));
  worker.child.kill('SIGTERM');
  await until(() => worker.child.exitCode === 0);
});

test("a child's result may be large, and have any character", async (t) => {
  const text = '€\u2028\r\n😀'.repeat(10_000);
  assert.equal(await (await setUp(t).start(['--processes', '1']).send('echo', text)).result(), text);
});

test('a child that crashes keeps all its lines', async (t) => {
  const worker = setUp(t).start(['--processes', '3']);
  const crash = async ([how, lines]) => {
    const handle = await worker.send('crash', { how, lines });
    await assert.rejects(handle.result(), { error: /the job's process/ });
    const { log } = await handle.status();
    const texts = log.lines.map(({ text }) => Number(text));
    assert.deepEqual(texts, range(lines).slice(log.dropped));
    assert(texts.length >= Math.min(lines, 700));
  };
  await Promise.all(Object.entries({ exit: 30, kill: 5_000, throw: 500 }).map(crash));
});

test("its lines go to standard error whatever becomes of the console, or to the client's logger", async (t) => {
  const run = async (flags, LOGGER, stream) => {
    const worker = setUp(t).start(flags, { LOGGER });
    await worker.send('later');
    await worker.send('group');
    await until(() => /succeeded queue=/.test(worker[stream]) && /failed queue=/.test(worker.stdout + worker.stderr));
    return worker;
  };
  assert.equal((await run([], 'silent', 'stderr')).stdout, '');
  await run(['--log-to', 'logger'], 'throws', 'stderr');
  const { stderr, printed } = await run(['--log-to', 'logger'], '', 'stdout');
  const events = (level) => printed(level).map(({ text }) => text.split(' ')[1]);
  assert.deepEqual([stderr, events('info'), events('warn')], ['', ['serving', 'serving', 'succeeded'], ['failed']]);
});

test("as a container's first process, it ends on a SIGTERM that comes while it loads the modules", async (t) => {
  const asInit = ['--import', 'data:text/javascript,Object.defineProperty(process,"pid",{value:1})'];
  const worker = setUp(t).start([], { NEVER_LOADS: '1' }, asInit);
  await until(() => worker.printed('loading').length > 0);
  worker.child.kill('SIGTERM');
  assert.deepEqual(await worker.exit, [0, null]);
});

test('it works on when nobody reads its lines', async (t) => {
  const worker = setUp(t).start();
  await until(() => worker.stderr.includes('serving'));
  worker.child.stderr.destroy();
  for (let jobs = 0; jobs < 3; jobs++) await (await worker.send('group')).result({ timeoutMs: 30_000 });
  worker.child.kill('SIGTERM');
  assert.deepEqual(await worker.exit, [0, null]);
});

for (const [opener, CONNECTS_AT_ONCE, job] of [
  ['another job', '', 'forget'],
  ['another job', '', 'query'],
  ['a module', '1', 'forget'],
]) {
  test(`${job}: a rejection from a connection that ${opener} has opened fails the right job`, async (t) => {
    const worker = setUp(t).start([], { CONNECTS_AT_ONCE });
    const neighbour = await worker.send('connect');
    await hasStarted(neighbour);
    const forgetful = await worker.send(job);
    await until(() => worker.stderr.includes('WRONGTYPE'));
    assert(worker.stderr.includes(`unhandled-rejection queue=${worker.queue.name} job=${job}`), worker.stderr);
    worker.go();
    assert.equal(await neighbour.result(), 1);
    await assert.rejects(forgetful.result(), { error: 'WRONGTYPE' });
  });
}

const hasFrames = parseInt(process.versions.node) >= 24;

test("the command does not turn on Node's costly tracking of each await", { skip: !hasFrames }, async (t) => {
  // Only that tracking gives the code after an await an id.
  assert.equal(await (await setUp(t).start().send('awaits')).result(), 0);
});

for (const flags of [[], ['--processes', '1']]) {
  test(`with the flags [${flags}], a finished job's rejection is logged, and fails no later job`, async (t) => {
    const worker = setUp(t).start(flags);
    await (await worker.send('stray')).result();
    const later = await worker.send('later-job');
    await hasStarted(later);
    worker.go();
    await until(() => worker.stderr.includes('error=stray') || worker.stderr.includes('uncaught error'));
    worker.go('-later');
    assert.equal(await later.result(), 1);
    assert.match(worker.stderr, /unhandled-rejection queue=\S+ job=stray/);
  });
}

test('with --processes, a rejection fails its own job, whose handler does not outlive the attempt', async (t) => {
  const worker = setUp(t).start(['--processes', '1']);
  const handle = await worker.send('outlive', {}, { uniqueKey: 'a' });
  await assert.rejects(handle.result(), { error: 'forgotten' });
  assert.notEqual(await (await worker.send('pid')).result(), (await handle.status()).progress);
  assert.match(worker.stderr, /the exit listener ran/);
});

test('after a rejection, a job keeps its unique key until its handler has ended', async (t) => {
  const worker = setUp(t).start();
  const handle = await worker.send('outlive', {}, { uniqueKey: 'a' });
  await hasStarted(handle);
  worker.go('-later');
  await until(() => handle.status().then(({ progress, state }) => progress === 'runs on' || state === 'failed'));
  assert.equal((await worker.send('outlive', {}, { uniqueKey: 'a' })).duplicate, true);
  worker.go();
  await assert.rejects(handle.result(), { error: 'forgotten' });
});

test('a rejection that no job has caused ends the process, also after a job', async (t) => {
  const worker = setUp(t).start([], { REJECTS: '1' });
  await (await worker.send('group')).result();
  worker.go();
  await until(() => worker.stderr.includes('the module has failed'));
  assert.doesNotMatch(worker.stderr, /unhandled-rejection/);
  assert.deepEqual(await worker.exit, [1, null]);
});

test('failed jobs leave nothing of their errors behind', async (t) => {
  const worker = setUp(t).start([], {}, ['--expose-gc']);
  await Promise.all(range(25).map(() => worker.send('hold')));
  await until(() => worker.printed('error').length === 25);
  assert.equal(await (await worker.send('held')).result(), 0);
});

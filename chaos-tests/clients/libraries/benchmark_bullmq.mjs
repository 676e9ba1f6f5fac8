// The TypeScript library on one node beside BullMQ on a Redis that syncs every write, in alternating rounds.
// With --replicated, three nodes run beside a Redis (7.2 or later) whose sends also wait for a replica's sync.
//
// node benchmark_bullmq.mjs LANEWAY_BINARY [--rounds 3] [--seconds 2] [--jobs 10000] [--children 999]
//   [--concurrency 50] [--replicated] [--redis-server PATH] [--packages FOLDER]
// Without --packages, it first installs bullmq, ioredis and this checkout's library in target/bullmq-benchmark.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';

import { freeAddress } from '../../console/cluster.mjs';

const ROOT = fileURLToPath(new URL('../../..', import.meta.url));
const PEERS = ['bullmq@6.9.0', 'ioredis@6.2.0'];
const TEXT = 'x'.repeat(200);
const FILL_BATCH = 500;
const JOINS = 3;
/** The time in which a new cluster spreads its leaders. */
const SETTLE_MS = 5_000;
const ROW_TIMEOUT_MS = 60_000;

/**
 * @typedef {{ n: number, text: string }} Payload
 * @typedef {() => Promise<unknown>} Stop Resolves when the broker has stored the outcome of every handled job.
 * @typedef {object} Queue
 * @property {(payloads: Payload[]) => Promise<any[]>} add
 * @property {(handler: (payload: Payload) => unknown, onJoin?: (results: any[]) => void) => Stop} work
 * @property {(job: any) => Promise<unknown>} result Takes an element of what `add` returned.
 * @property {(children: Payload[]) => Promise<unknown>} startJoin
 * @typedef {{ queue(name: string, keepsResults: boolean): Promise<Queue>, stop(): Promise<void> }} Side
 */

const { values: options, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    rounds: { type: 'string', default: '3' },
    seconds: { type: 'string', default: '2' },
    jobs: { type: 'string', default: '10000' },
    children: { type: 'string', default: '999' },
    concurrency: { type: 'string', default: '50' },
    replicated: { type: 'boolean', default: false },
    'redis-server': { type: 'string', default: 'redis-server' },
    packages: { type: 'string' },
  },
});
assert(positionals.length === 1, 'give the path of the laneway binary');
const [rounds, seconds, jobs, children, concurrency] = /** @type {const} */ ([
  'rounds',
  'seconds',
  'jobs',
  'children',
  'concurrency',
]).map((name) => {
  const value = Number(options[name]);
  assert(value > 0 && (name === 'seconds' || Number.isInteger(value)), `--${name} needs a positive number`);
  return value;
});
for (const name of Object.keys(process.env)) if (name.startsWith('LANEWAY_')) delete process.env[name];
// The exit handlers stop the servers.
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => process.exit(1));
const load = createRequire(join(resolve(options.packages ?? install()), 'index.js'));

function install() {
  const [folder, library] = [join(ROOT, 'target/bullmq-benchmark'), join(ROOT, 'crates/clients/typescript')];
  const npm = (/** @type {string} */ cwd, /** @type {string[]} */ ...args) =>
    execFileSync('npm', [...args, '--no-audit', '--no-fund', '--no-update-notifier'], { cwd, encoding: 'utf8' });
  rmSync(folder, { recursive: true, force: true });
  mkdirSync(folder, { recursive: true });
  npm(library, 'ci', '--ignore-scripts');
  const archive = npm(library, 'pack', '--pack-destination', folder).trim().split('\n').at(-1);
  npm(folder, 'install', '--prefix', folder, `./${archive}`, ...PEERS);
  return folder;
}

/** @returns {Promise<Side>} */
async function laneway() {
  const nodes = options.replicated ? 3 : undefined;
  const broker = await load('laneway/testing').startBroker({ binary: resolve(positionals[0]), nodes });
  if (options.replicated) await sleep(SETTLE_MS);
  const client = new (load('laneway').Client)({ urls: broker.urls });
  const running = (/** @type {any} */ worker) => {
    const ended = worker.run();
    return () => (worker.stop(), ended);
  };
  return {
    async queue(name, keepsResults) {
      const queue = client.messageQueue(name);
      /** @type {Parameters<Queue['work']>} */
      let handlers;
      // A queue of named jobs is created by its first send, with the library's defaults.
      if (!keepsResults) await queue.create();
      const child = queue.job('child', (/** @type {Payload} */ payload) => handlers[0](payload));
      const parent = queue.job('parent', async (/** @type {unknown} */ _, /** @type {any} */ job) =>
        handlers[1]?.(await job.results('children')),
      );
      return {
        add: (payloads) => Promise.all(payloads.map((payload) => (keepsResults ? child : queue).send(payload))),
        work(...given) {
          handlers = given;
          const plain = (/** @type {any} */ message) => given[0](message.data);
          return running(keepsResults ? queue.jobWorker({ concurrency }) : queue.worker(plain, { concurrency }));
        },
        result: (job) => job.result({ timeoutMs: 1000 }),
        startJoin(payloads) {
          const flow = client.workflow();
          const step = flow.step('children', payloads.map((payload) => child.call(payload)));
          flow.step('parent', [parent.call()], { after: [step] });
          return flow.start();
        },
      };
    },
    async stop() {
      await client.close();
      await broker.stop();
    },
  };
}

/** @param {string[]} more */
async function startRedis(...more) {
  const port = Number((await freeAddress()).split(':')[1]);
  const folder = mkdtempSync(join(tmpdir(), 'redis-'));
  const settings = { bind: '127.0.0.1', port, dir: folder, save: '', appendonly: 'yes', appendfsync: 'always' };
  const flags = Object.entries(settings).flatMap(([name, value]) => [`--${name}`, `${value}`]);
  const server = spawn(options['redis-server'], [...flags, ...more], { stdio: ['ignore', 'pipe', 'inherit'] });
  const stop = () => {
    process.off('exit', stop);
    server.kill('SIGKILL');
    rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
  };
  process.once('exit', stop);
  await new Promise((ready, fail) => {
    createInterface(server.stdout).on('line', (line) => line.includes('Ready to accept') && ready(undefined));
    server.once('error', fail).once('exit', (code) => fail(new Error(`Redis exited with ${code}`)));
  });
  return { connection: { host: '127.0.0.1', port }, stop };
}

/**
 * Returns a function that waits until both servers have synced the client's earlier writes.
 * WAITAOF blocks its connection, so the callers of one turn of the event loop share one.
 * @param {any} client
 */
function syncer(client) {
  /** @type {Promise<void> | undefined} */
  let next;
  return () =>
    (next ??= nextTurn().then(async () => {
      next = undefined;
      assert.deepEqual(await client.call('WAITAOF', 1, 1, ROW_TIMEOUT_MS), [1, 1]);
    }));
}

/** @returns {Promise<Side>} */
async function bullmq() {
  const { FlowProducer, Queue, Worker } = load('bullmq');
  const { connection, stop } = await startRedis('--repl-diskless-sync-delay', '0');
  const replica = options.replicated ? await startRedis('--replicaof', connection.host, `${connection.port}`) : null;
  // WAITAOF covers only the writes of its own connection.
  const sender = new (load('ioredis').Redis)(connection);
  const sync = syncer(sender);
  /** @type {<T>(write: Promise<T>) => Promise<T>} */
  const durable = (write) => (replica ? write.then((result) => sync().then(() => result)) : write);
  const flows = new FlowProducer({ connection: sender });
  const opened = [flows];
  return {
    async queue(name, keepsResults) {
      const queue = new Queue(name, { connection: sender, defaultJobOptions: { removeOnComplete: !keepsResults } });
      opened.push(queue);
      const child = (/** @type {Payload} */ data) => ({ name: 'child', queueName: name, data });
      return {
        add: async (payloads) =>
          payloads.length === 1
            ? [await durable(queue.add('child', payloads[0]))]
            : durable(queue.addBulk(payloads.map(child))),
        work(handler, onJoin) {
          const handle = async (/** @type {any} */ job) =>
            job.name === 'child' ? handler(job.data) : onJoin?.(Object.values(await job.getChildrenValues()));
          const worker = new Worker(name, handle, { connection, concurrency });
          return () => worker.close();
        },
        result: async (job) => (await queue.getJob(job.id)).returnvalue,
        startJoin: (payloads) => durable(flows.add({ name: 'parent', queueName: name, children: payloads.map(child) })),
      };
    },
    async stop() {
      await Promise.all(opened.map((each) => each.close()));
      sender.disconnect();
      replica?.stop();
      stop();
    },
  };
}

const payloads = (/** @type {number} */ count, first = 0) =>
  Array.from({ length: count }, (_, at) => ({ n: first + at, text: TEXT }));
const double = (/** @type {Payload} */ { n }) => ({ double: 2 * n });
const perSecond = (/** @type {number} */ count, /** @type {number} */ began) =>
  (1000 * count) / (performance.now() - began);

/** @param {Queue} queue @param {number} senders @param {number} batch */
async function enqueue(queue, senders, batch) {
  const began = performance.now();
  let sent = 0;
  const sender = async () => {
    for (; performance.now() < began + 1000 * seconds; sent += batch) await queue.add(payloads(batch));
  };
  await Promise.all(Array.from({ length: senders }, sender));
  return perSecond(sent, began);
}

/** @param {Queue} queue */
async function fill(queue) {
  const added = [];
  while (added.length < jobs) {
    added.push(...(await queue.add(payloads(Math.min(FILL_BATCH, jobs - added.length), added.length))));
  }
  return added;
}

/** @param {Queue} queue @param {number} count @param {(payload: Payload) => unknown} handler */
async function handle(queue, count, handler) {
  /** @type {Stop} */
  const stop = await new Promise((done) => {
    const stop = queue.work((payload) => {
      if (--count === 0) done(stop);
      return handler(payload);
    });
  });
  await stop();
}

/** @param {Queue} queue */
async function drain(queue) {
  await fill(queue);
  const began = performance.now();
  await handle(queue, jobs, () => {});
  return perSecond(jobs, began);
}

/** Sends, runs and stores. A sample of the results is read afterwards. @param {Queue} queue */
async function keepResults(queue) {
  const began = performance.now();
  const added = await fill(queue);
  await handle(queue, jobs, double);
  const rate = perSecond(jobs, began);
  for (let n = jobs - 1; n >= 0; n -= 100) assert.deepEqual(await queue.result(added[n]), { double: 2 * n });
  return rate;
}

/** From creating the workflow until the parent has read all results. @param {Queue} queue */
async function joinChildren(queue) {
  let onJoin = (/** @type {any[]} */ results) => void results;
  const stop = queue.work(double, (results) => onJoin(results));
  const began = performance.now();
  for (let count = 0; count < JOINS; count++) {
    /** @type {Promise<any[]>} */
    const joined = new Promise((done) => (onJoin = (results) => void done(results)));
    await queue.startJoin(payloads(children));
    const doubles = (await joined).map((result) => result.double).sort((a, b) => a - b);
    assert.deepEqual(doubles, payloads(children).map(({ n }) => 2 * n));
  }
  const rate = perSecond(JOINS * children, began);
  await stop();
  return rate;
}

/** @type {{ title: string, keepsResults?: boolean, measure: (queue: Queue) => Promise<number> }[]} */
const ROWS = [
  { title: 'enqueue, one at a time', measure: (queue) => enqueue(queue, 1, 1) },
  { title: 'enqueue, 64 senders', measure: (queue) => enqueue(queue, 64, 1) },
  { title: 'enqueue, batches of 64', measure: (queue) => enqueue(queue, 1, 64) },
  { title: 'drain', measure: drain },
  { title: 'send, run and keep a result', keepsResults: true, measure: keepResults },
  { title: `join of ${children.toLocaleString('en')} children`, keepsResults: true, measure: joinChildren },
];

/** Returns the rate of each row, on a new server. @param {() => Promise<Side>} open */
async function runRound(open) {
  const side = await open();
  const rates = [];
  for (const [at, { title, keepsResults = false, measure }] of ROWS.entries()) {
    const timer = setTimeout(() => assert.fail(`${open.name} did not finish "${title}"`), ROW_TIMEOUT_MS);
    const queue = await side.queue(`row-${at}`, keepsResults);
    // Connecting and creating the queue are not measured.
    await queue.add(payloads(1));
    await handle(queue, 1, double);
    rates.push(await measure(queue));
    clearTimeout(timer);
  }
  await side.stop();
  console.error(`${open.name}: ${rates.map(Math.round).join(' ')}`);
  return rates;
}

/** @type {Record<string, number[][]>} */
const results = { laneway: [], bullmq: [] };
for (let round = 0; round < rounds; round++) {
  for (const open of round % 2 ? [bullmq, laneway] : [laneway, bullmq]) results[open.name].push(await runRound(open));
}

/** @param {number[]} values */
function median(values) {
  const sorted = [...values].sort((a, b) => a - b);
  return (sorted[(sorted.length - 1) >> 1] + sorted[sorted.length >> 1]) / 2;
}

const shown = (/** @type {number} */ value) => value.toLocaleString('en', { maximumSignificantDigits: 3 });
console.log('| Jobs a second | Laneway | BullMQ | Ratio (range) |\n| --- | --- | --- | --- |');
for (const [at, { title }] of ROWS.entries()) {
  const [ours, theirs] = [results.laneway, results.bullmq].map((side) => side.map((rates) => rates[at]));
  const ratios = ours.map((rate, round) => rate / theirs[round]);
  const ratio = `${shown(median(ratios))} (${shown(Math.min(...ratios))} to ${shown(Math.max(...ratios))})`;
  console.log(`| ${title} | ${shown(median(ours))} | ${shown(median(theirs))} | ${ratio} |`);
}

// Checks the worker's rules on a virtual clock. LANEWAY_TEST_SEED runs one seed, and LANEWAY_TEST_SEEDS that many.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { textOf } from './simulation/rules.mjs';
import { EVENTS, HANDLERS, World, seededRandom } from './simulation/world.mjs';

const { LANEWAY_TEST_SEED, LANEWAY_TEST_SEEDS = 30 } = process.env;

const many = (length, job) => Array(length).fill(job);
const simulate = (plan) => new World(plan).run();
const states = ({ broker }) => broker.jobs.map(({ state }) => state);
const verbs = ({ broker }) => [...broker.leases.values()].map(({ verb }) => verb);
const peak = (runs) => Math.max(...runs.map(({ beside }) => beside + 1));
const QUICK = { does: 'wait', ms: 5 };
const prefetches = ({ requests }) => requests.some(({ json }) => json.prefetch);
const kill = (world) => world.crash();

/** Each seed uses only some handlers and faults, because all together would hide each other. */
function draw(seed) {
  const random = seededRandom(seed);
  const pick = (values) => values[Math.floor(random() * values.length)];
  const some = (values) => values.filter(() => random() < 0.3);
  const size = pick([undefined, undefined, undefined, 4]);
  const kinds = Object.keys(HANDLERS).filter((does) => !size || !['sleep', 'crash', 'unknown', 'memo'].includes(does));
  const handlers = [
    ...some(kinds).filter((does) => does !== 'crash'),
    pick(['wait', 'block', 'awaitAndBlock', 'hang']),
  ];
  const job = (does) => ({
    does,
    ms: pick([20, 3_000, 9_000]),
    readyAt: pick([0, 0, Math.floor(random() * 90_000)]),
    key: pick([undefined, undefined, 'group', 'unique']),
    maxAttempts: size ? undefined : pick([undefined, undefined, 1, 10]),
    declared: size
      ? {}
      : pick([{}, {}, { maxAttempts: 1 }, { timeoutMs: 5_000 }, { timeoutMs: 5_000, onTimeout: 'wait' }]),
  });
  const jobs = Array.from({ length: 24 }, () => job(pick(handlers)));
  if (!size && random() < 0.3) jobs.unshift({ does: 'crash', maxAttempts: 5 });
  const faults = some([429, 503, 507, 413, 'lost', 'late']);
  return {
    seed,
    jobs,
    isEmbedded: random() < 0.3,
    workers: pick([1, 1, 2]),
    options: { concurrency: pick([2, 8, 8]), prefetch: pick([undefined, undefined, 4]), ...(size && { size }) },
    events: some(Object.values(EVENTS)).map((event) => [Math.floor(random() * 30_000), event]),
    fault: () => random() < 0.15 && pick(faults),
  };
}

/** A backlog of quick jobs, which the worker prefetches, with a few others among them. */
function drawBacklog(seed) {
  const random = seededRandom(`backlog ${seed}`);
  const pick = (values) => values[Math.floor(random() * values.length)];
  const other = () => ({
    does: pick(['wait', 'wait', 'retryAfter', 'deadLetter', 'sleep', 'postpone']),
    ms: pick([5, 60, 500]),
    ...pick([{}, {}, { maxAttempts: 2 }, { declared: { maxAttempts: 4 } }, { key: 'unique' }]),
  });
  const jobs = Array.from({ length: 150 }, () => (random() < 0.06 ? other() : { does: 'wait', ms: pick([1, 5]) }));
  const fault = pick([undefined, 429, 503, 507, 413, 'lost', 'late']);
  return {
    seed,
    jobs,
    checksWaits: true,
    options: { concurrency: pick([1, 2, 8]) },
    events: [[Math.floor(random() * 150), pick([kill, ...Object.values(EVENTS)])]],
    fault: () => random() < 0.03 && fault,
  };
}

for (const seed of LANEWAY_TEST_SEED ? [LANEWAY_TEST_SEED] : Array(Number(LANEWAY_TEST_SEEDS)).keys()) {
  test(`the rules hold with LANEWAY_TEST_SEED=${seed}`, () => simulate(draw(seed)));
  test(`the rules hold under a backlog with LANEWAY_TEST_SEED=${seed}`, () => simulate(drawBacklog(seed)));
}

for (const [name, event] of Object.entries({ kill, ...EVENTS }).filter(([name]) => name !== 'cancel')) {
  test(`memos and output outlast the event ${name}`, async () => {
    const random = seededRandom(name);
    const fault = () => random() < 0.15 && [413, 503, 'lost', 'late'][Math.floor(random() * 4)];
    const { broker } = await simulate({ jobs: many(4, { does: 'memo', ms: 20_000 }), events: [[8_000, event]], fault });
    const acked = [...broker.leases.values()].filter(({ verb }) => verb === 'ack');
    assert.deepEqual(
      acked.map(({ job, firstPlace }) => textOf(job.output, firstPlace)),
      many(4, 'aA.bB.cC.'),
    );
  });
}

const watches = ({ requests }) => requests.filter(({ verb }) => verb === 'watch');

for (const cancelAt of [100, 700, 4_000, 10_550]) {
  test(`a job that is cancelled after ${cancelAt} ms hears of it within a second`, async () => {
    let heard;
    const events = [
      [cancelAt, ({ broker }) => broker.cancel(broker.jobs[0])],
      [cancelAt + 1_000, ({ runs }) => (heard = runs.map(({ signal }) => signal.aborted))],
    ];
    await simulate({ jobs: many(2, { does: 'wait', ms: 15_000 }), events });
    assert.deepEqual(heard, [true, false]);
  });
}

test('quick jobs cause no watch, and long ones at most two in a second', async () => {
  assert.deepEqual(watches(await simulate({ jobs: many(100, { does: 'wait', ms: 400 }) })), []);
  const world = await simulate({ jobs: many(40).map((_, at) => ({ does: 'wait', ms: 900, readyAt: at * 130 })) });
  assert(watches(world).length > 0 && watches(world).length <= world.clock.now / 500);
});

test('watches that are refused become rare', async () => {
  const world = await simulate({ jobs: [{ does: 'wait', ms: 60_000 }], fault: ({ verb }) => verb === 'watch' && 400 });
  assert.equal(watches(world).length, 9);
  assert.deepEqual(world.log, []);
});

test('a seed repeats its run', async () => {
  const trace = async () => (await simulate(draw(1))).runs.map(({ lease, at }) => [lease.receipt, at]);
  assert.deepEqual(await trace(), await trace());
});

for (const workers of [1, 3]) {
  test(`jobs that block at once keep their only attempt, in ${workers} workers of a process`, async () => {
    const world = await simulate({ jobs: many(40, { does: 'block', ms: 5_000, maxAttempts: 1 }), workers });
    assert.deepEqual(states(world), many(40, 'succeeded'));
  });
}

for (const does of ['awaitAndBlock', 'blockAndAwait']) {
  test(`${does}: only the first round repeats, also across an idle time`, async () => {
    const jobs = [0, 400_000].flatMap((readyAt) => many(20, { does, ms: 6_000, readyAt }));
    const world = await simulate({ jobs });
    assert.deepEqual(states(world), many(40, 'succeeded'));
    assert(world.runs.length <= 48, `${world.runs.length} runs`);
  });
}

test('eight jobs that block after an await run at most 16 times, wherever a tick divides their stall', async () => {
  for (const cuts of [[], [1], [2], [4], [6], [7], [3, 6], [2, 4, 6]]) {
    const trips = (at) => 1 + cuts.filter((cut) => cut <= at).length;
    const jobs = many(8).map((_, at) => ({ does: 'ioAndBlock', ms: 5_000, trips: trips(at) }));
    const { runs } = await simulate({ jobs });
    assert(runs.length <= 16, `${runs.length} runs with ticks after ${cuts}`);
  }
});

test("the application's repeated stalls beside long jobs leave the concurrency alone", async () => {
  const stall = (world) => world.process.post(() => world.block(12_000));
  const events = [1_000, 14_000, 27_000].map((at) => [at, stall]);
  const { log } = await simulate({ jobs: many(8, { does: 'wait', ms: 60_000 }), events, isEmbedded: true });
  assert.doesNotMatch(log.join(), /fewer handlers/);
});

test("the application's own stalls leave the concurrency alone", async () => {
  const stall = (world) => world.process.post(() => world.block(12_000));
  const events = [1_000, 20_000, 40_000].map((at) => [at, stall]);
  const { clock, log } = await simulate({ jobs: many(96, { does: 'wait', ms: 2_000 }), events, isEmbedded: true });
  assert.doesNotMatch(log.join(), /fewer handlers/);
  assert(clock.now < 3 * 12_000 + 12 * 2_000);
});

test('parents that wait beside a blocking handler do not keep their child out', async () => {
  const { log } = await simulate({
    jobs: [
      { does: 'return', readyAt: 60_000 },
      { does: 'block', ms: 2_000 },
      { does: 'blockOften', ms: 12_000, child: 0, readyAt: 3_000 },
      ...many(5, { does: 'parent', child: 0 }),
    ],
  });
  assert.match(log.join(), /fewer handlers/);
});

for (const ms of [5_000, 15_000]) {
  test(`1,000 handlers wait at once after a stall of ${ms} ms`, async () => {
    const jobs = [{ does: 'block', ms }, ...many(1_000, { does: 'wait', ms: 20_000, readyAt: ms })];
    assert.equal(peak((await simulate({ jobs, options: { concurrency: 1_000 } })).runs), 1_000);
  });
}

test('only the job that kills its process becomes a dead letter', async () => {
  const world = await simulate({ jobs: [{ does: 'crash' }, ...many(7, { does: 'wait', ms: 3_000 })], workers: 2 });
  assert.deepEqual(states(world), ['failed', ...many(7, 'succeeded')]);
});

test('all handlers run after one kill, and other jobs run beside a suspect', async () => {
  const job = { does: 'wait', ms: 3_000 };
  assert.equal(peak((await simulate({ jobs: many(8, job), events: [[1_000, kill]] })).runs.slice(8)), 8);
  assert.equal(peak((await simulate({ jobs: [{ ...job, expiries: 2 }, ...many(7, job)] })).runs), 8);
});

test('a suspect and a last attempt can each wait for the other', async () => {
  const kinds = [{ expiries: 2 }, { expiries: 4 }, { maxAttempts: 1 }];
  for (const [parent, child] of kinds.flatMap((first) => kinds.map((second) => [first, second]))) {
    const jobs = [
      { does: 'parent', child: 1, ...parent },
      { does: 'return', readyAt: 500, ...child },
    ];
    const { clock } = await simulate({ jobs });
    assert(clock.now < (parent.expiries === 4 || child.expiries === 4 ? 62_000 : 2_000));
  }
});

test('innocent suspects start a second apart', async () => {
  const { clock } = await simulate({ jobs: many(8, { does: 'wait', ms: 6_000, expiries: 2 }) });
  assert(clock.now < 14_000, `${clock.now} ms`);
});

test('a slow crash is isolated too, also from jobs with three attempts', async () => {
  for (const maxAttempts of [3, 10]) {
    const jobs = [
      { does: 'slowCrash', ms: 15_000, maxAttempts },
      ...many(3, { does: 'wait', ms: 20_000, maxAttempts }),
    ];
    assert.deepEqual(states(await simulate({ jobs })), ['failed', ...many(3, 'succeeded')]);
  }
});

test('a suspect that is postponed, or waits for a long job, lets last attempts run', async () => {
  const long = { does: 'wait', ms: 90_000, maxAttempts: 1 };
  const suspect = { does: 'postpone', ms: 90_000, expiries: 2, readyAt: 1_000 };
  for (const others of [[suspect], [suspect, long]]) {
    const { runs } = await simulate({ jobs: [{ does: 'return', maxAttempts: 1, readyAt: 2_000 }, ...others] });
    assert(runs.find(({ lease }) => lease.job.id === '0').at < 35_000);
  }
});

test('a job with two attempts survives two deploys, which take less than 30 s', async () => {
  const events = [5_000, 60_000].map((at) => [at, EVENTS.stop]);
  const world = await simulate({ jobs: [{ does: 'wait', ms: 100_000, maxAttempts: 2 }], events });
  assert.deepEqual(verbs(world), ['release', 'release', 'ack']);
  assert(Math.max(...world.stopsMs) < 29_800);
});

test('the command stops within 30 s during an outage', async () => {
  const setQuorum = (hasQuorum) => (world) => (world.broker.hasQuorum = hasQuorum);
  const events = [
    [19_000, EVENTS.stop],
    [40_000, (world) => (setQuorum(false)(world), world.excuse('stop during a fault'))],
    [60_000, setQuorum(true)],
  ];
  const { stopsMs } = await simulate({ jobs: [{ does: 'wait', ms: 42_000 }], events });
  assert(stopsMs[0] < 29_800, `${stopsMs[0]} ms`);
});

test('a cancelled handler has 10 s to end after a chosen shutdown timeout, and 4.5 s after the default', async () => {
  for (const [shutdownTimeoutMs, ms] of [
    [2_000, 12_900],
    [undefined, 30_400],
  ]) {
    const plan = { jobs: [{ does: 'wait', ms }], events: [[1_000, EVENTS.stop]], options: { shutdownTimeoutMs } };
    assert((await simulate(plan)).runs[0].endedAt);
  }
});

test('--cancel-timeout replaces that time, and the outcome of a handler that uses it up is still sent', async () => {
  for (const [cancelTimeoutMs, ms, ends] of [
    [8_000, 33_000, true],
    [60_000, 85_900, true],
    [1_000, 28_000, false],
  ]) {
    const world = await simulate({ jobs: [{ does: 'wait', ms }], events: [[1_000, EVENTS.stop]], cancelTimeoutMs });
    assert.deepEqual([verbs(world)[0], Boolean(world.runs[0].endedAt)], ['release', ends]);
  }
});

for (const [how, deploy] of Object.entries({ stops: EVENTS.stop, ends: kill })) {
  test(`twelve long jobs resume within 15 s after each of three deploys that ${how} an embedded worker`, async () => {
    const events = [10_000, 110_000, 210_000].map((at) => [at, deploy]);
    const jobs = [...many(12, { does: 'wait', ms: 150_000 }), { does: 'return', maxAttempts: 1, readyAt: 280_000 }];
    const { runs } = await simulate({ jobs, events, isEmbedded: true, options: { concurrency: 16 } });
    const starts = runs.filter(({ lease, at }) => lease.job.does === 'wait' && at > 210_000).map(({ at }) => at);
    assert.equal(starts.length, 12);
    assert(Math.max(...starts) - Math.min(...starts) < 15_000, starts.join());
    assert(runs.find(({ lease }) => lease.job.does === 'return').at < 295_000);
  });
}

test('an embedded worker that stops makes no suspect, and its job is ready no sooner than a lease later', async () => {
  const jobs = [{ does: 'hang', expiries: 1 }];
  const world = await simulate({ jobs, events: [[1_000, EVENTS.stop]], isEmbedded: true });
  assert.deepEqual(verbs(world), ['release', 'ack']);
  assert(world.runs[1].at >= 1_000 + 25_000 + 10_000 + 30_000);
});

test('a stop fails an attempt whose handler it waits for after a timeout', async () => {
  for (const ms of [28_000, 40_000]) {
    const jobs = [{ does: 'wait', ms, maxAttempts: 2, declared: { timeoutMs: 500, onTimeout: 'wait' } }];
    const { runs } = await simulate({ jobs, events: [[1_000, EVENTS.stop]] });
    assert.deepEqual([runs[0].lease.verb, runs[0].lease.item.error], ['nack', 'the handler timed out after 500 ms']);
  }
});

test('a job with a key that a stop has abandoned is ready only after the exit', async () => {
  const jobs = ['unique', 'group', undefined].map((key) => ({ does: 'hang', key }));
  const { runs } = await simulate({ jobs, events: [[1_000, EVENTS.stop]] });
  const delays = runs.slice(0, 3).map(({ lease }) => [lease.verb, lease.item.delay]);
  assert.deepEqual(delays, [...many(2, ['release', 1]), ['release', undefined]]);
});

test('a stop starts no only attempt twice, and an embedded worker releases no job that runs on', async () => {
  const events = [[1_000, EVENTS.stop]];
  assert.equal((await simulate({ jobs: [{ does: 'hang', maxAttempts: 1 }], events })).runs.length, 1);
  assert.deepEqual(verbs(await simulate({ jobs: [{ does: 'hang' }], events, isEmbedded: true })), ['expiry', 'ack']);
});

test('a call that hangs is retried at once', async () => {
  const world = await simulate({ jobs: [{ does: 'hang' }], options: { timeoutMs: 2_000, concurrency: 1 } });
  assert.deepEqual([verbs(world), peak(world.runs)], [['nack', 'ack'], 2]);
});

for (const [where, key, declared, options, copies] of [
  ['without a key', undefined, {}, {}, 5],
  ['with a unique key', 'unique', {}, {}, 1],
  ['in a FIFO group', 'group', {}, {}, 1],
  ['in a batch of a FIFO group', 'group', {}, { size: 1 }, 1],
  ['with a unique key and an explicit retry', 'unique', { onTimeout: 'retry' }, {}, 5],
  ["with the job's onTimeout", undefined, { onTimeout: 'wait' }, {}, 1],
  ["with the worker's onTimeout", undefined, {}, { onTimeout: 'wait' }, 1],
  ["with a batch worker's onTimeout", undefined, {}, { onTimeout: 'wait', size: 1 }, 1],
]) {
  test(`${where}, a handler that ignores its timeout is logged, and has ${copies} copies`, async () => {
    const jobs = [{ does: 'wait', ms: 30_000, key, maxAttempts: 5, declared }];
    const { runs, log } = await simulate({ jobs, options: { timeoutMs: 2_000, ...options } });
    assert.deepEqual([runs.length, peak(runs)], [5, copies]);
    assert.match(log.join(), /runs on after its timeout/);
  });
}

test('an only attempt without a key outlasts an outage', async () => {
  const world = await simulate({ jobs: [{ does: 'hang', maxAttempts: 1 }], events: [[1_000, EVENTS.outage]] });
  assert.deepEqual(verbs(world), ['ack']);
});

for (const event of ['outage', 'cutOff']) {
  test(`${event}: an only attempt with a key is cancelled, and does not start again`, async () => {
    const jobs = ['unique', 'group'].map((key) => ({ does: 'wait', ms: 35_000, maxAttempts: 1, key }));
    const { runs } = await simulate({ jobs, events: [[1_000, EVENTS[event]]] });
    assert.deepEqual(
      runs.map(({ signal }) => signal.reason?.code),
      many(2, 'lease_lost'),
    );
  });
}

for (const event of ['outage', 'lowDisk']) {
  test(`${event}: a job sleeps`, async () => {
    const jobs = [2_000, 35_000].map((ms) => ({ does: 'sleep', ms }));
    const world = await simulate({ jobs, events: [[1_000, EVENTS[event]]] });
    assert.deepEqual(verbs(world), ['sleep', 'sleep', 'ack', 'ack']);
  });
}

test('a refused nack does not end the retries of a sleep', async () => {
  const jobs = [
    { does: 'wait', ms: 500 },
    { does: 'sleep', ms: 100 },
    { does: 'hang', declared: { timeoutMs: 100 } },
  ];
  let sleeps = 0;
  const fault = ({ verb }) => (verb === 'nack' ? 400 : verb === 'sleep' && sleeps++ === 0 && 503);
  const world = await simulate({ jobs, fault, events: [[50, (world) => world.excuse('refused')]] });
  assert.equal(verbs(world)[1], 'sleep');
});

test('a job whose only attempt the worker declares runs although its delivery was lost', async () => {
  const jobs = [{ does: 'return', declared: { maxAttempts: 1 } }];
  const world = await simulate({ jobs, fault: ({ verb }) => verb === 'receive' && 'late', events: [[1_000, kill]] });
  assert.deepEqual(verbs(world), ['expiry', 'ack']);
});

test('prefetch keeps the handlers busy, and results need no requests of their own', async () => {
  const { clock, requests } = await simulate({ jobs: many(400, QUICK) });
  assert(clock.now < 1.1 * 50 * QUICK.ms, `${clock.now} ms`);
  // The last 48 are held when the queue runs empty.
  assert(requests.flatMap(({ json }) => json.results ?? []).length >= 400 - 48);
});

test('a worker with a prefetch of 0, or with a low limit that it cannot announce, prefetches no jobs', async () => {
  const jobs = many(60, QUICK);
  assert(!prefetches(await simulate({ jobs, options: { prefetch: 0 } })));
  const limited = many(33).map((_, at) => ({ ...QUICK, declared: { maxAttempts: 2, timeoutMs: 1_000 + at } }));
  assert(prefetches(await simulate({ jobs: [...jobs, ...limited.slice(1)] })));
  assert(!prefetches(await simulate({ jobs: [...jobs, ...limited] })));
});

test('no job is prefetched beside a suspect', async () => {
  assert(!prefetches(await simulate({ jobs: [{ does: 'wait', ms: 2_000, expiries: 2 }, ...many(60, QUICK)] })));
});

test('a crash makes no dead letter of a job that never started', async () => {
  const behind = [5, 5, 5, 2, 1].map((maxAttempts) => ({ ...QUICK, maxAttempts }));
  const jobs = [...many(40, QUICK), { does: 'crash', maxAttempts: 5 }, ...behind];
  assert.deepEqual(states(await simulate({ jobs, options: { concurrency: 1 } })).slice(41), many(5, 'succeeded'));
});

for (const does of ['wait', 'block']) {
  test(`${does}: a job that is cancelled behind a slow one does not start`, async () => {
    const jobs = [...many(40, QUICK), { does, ms: 800 }, ...many(9, QUICK)];
    const events = [[600, ({ broker }) => broker.cancel(broker.jobs[41])]];
    const { runs, broker } = await simulate({ jobs, events, options: { concurrency: 1 } });
    assert.equal(broker.jobs[41].deliveries, 1);
    assert(!runs.some(({ lease }) => lease.job.id === '41'));
  });
}

test('slow jobs after quick ones spread over all workers', async () => {
  const jobs = [...many(200, QUICK), ...many(16, { does: 'wait', ms: 5_000 })];
  const world = await simulate({ jobs, workers: 4, options: { concurrency: 4 } });
  assert(prefetches(world) && world.clock.now < 5_500, `${world.clock.now} ms`);
});

for (const status of [400, 413, 429, 507]) {
  test(`after a ${status} for results in a receive, the worker goes on with separate requests`, async () => {
    const world = await simulate({ jobs: many(100, QUICK), fault: ({ json }) => json.results && status });
    assert.deepEqual(verbs(world), many(100, 'ack'));
    assert(world.clock.now < 200, `${world.clock.now} ms`);
  });
}

test('jobs that come one at a time cause no prefetch', async () => {
  assert(!prefetches(await simulate({ jobs: many(40).map((_, at) => ({ ...QUICK, readyAt: at * 170 })) })));
});

test('a job with few attempts goes back if prefetched jobs have taken its handler', async () => {
  const jobs = [QUICK, { ...QUICK, maxAttempts: 2 }, ...many(750, { does: 'wait', ms: 12 })];
  let receives = 0;
  const fault = ({ verb }) => verb === 'receive' && ++receives === 2 && 'late';
  const world = await simulate({ jobs, fault, checksWaits: true, options: { concurrency: 2 } });
  assert.equal(verbs(world)[1], 'release');
});

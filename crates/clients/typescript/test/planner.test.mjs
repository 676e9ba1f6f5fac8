// The cases that all three libraries share.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';

import { Planner } from '../dist/worker/planner.js';
import { Prefetch } from '../dist/worker/prefetch.js';
import { TUNING } from '../dist/worker/tuning.js';

const { parameters, defaults, cases, jobCases } = JSON.parse(readFileSync('../planner-cases.json', 'utf8'));

const tuningOf = (library) => ({
  ...TUNING,
  ...Object.fromEntries(Object.entries(parameters).map(([name, values]) => [name, values[library]])),
});

function plan(given, tuning) {
  const { concurrency, receiveMax, batchSize } = given;
  const prefetch = new Prefetch(concurrency, receiveMax, given.prefetch ?? undefined, batchSize ?? undefined, tuning);
  const planner = new Planner(prefetch, tuning);
  const apply = {
    response({ asked, messages, at, bytes, ordered, mayPrefetch, mayPrefetchJobs, onePerGroup, ms }) {
      planner.noteResponse(asked, messages, at, mayPrefetchJobs);
      if (messages === 0) return;
      prefetch.noteReceived(messages, bytes, ordered, mayPrefetch, onePerGroup);
      prefetch.noteReceiveTime(ms);
    },
    failed: ({ code, at }) => planner.noteFailure(code, at),
    handled: ({ ms }) => prefetch.noteHandled(ms),
    stalled: () => prefetch.reset(),
    concurrency: ({ to }) => (prefetch.concurrency = to),
  };
  for (const event of given.events.map((event) => ({ ...defaults.event, ...event })))
    for (let count = 0; count < event.times; count++) apply[event.event](event);

  const open = given.open
    .map((text) => text.split(' '))
    .map(([kind, size, node]) => ({ kind, size: +size, node: +node }));
  const outcomes = [...given.outcomes];
  for (let request; (request = planner.next({ ...given, open, outcomes: outcomes[0] }, given.now));) {
    open.push(request);
    if (request.kind === 'settle' || request.kind === 'ackAndReceive') outcomes.shift();
  }
  return open
    .slice(given.open.length)
    .map(({ kind, size, node, prefetch }) => [kind, size, node ?? prefetch].join(' ').trim());
}

test("the file has this library's parameters", () => assert.deepEqual(TUNING, tuningOf('typescript')));

for (const { name, expect, ...given } of [...cases, ...jobCases]) {
  test(name, () => {
    for (const library of ['python', 'typescript', 'rust']) {
      const requests = plan({ ...defaults.case, ...given }, tuningOf(library));
      assert.deepEqual({ library, requests }, { library, requests: expect[library] ?? expect });
    }
  });
}

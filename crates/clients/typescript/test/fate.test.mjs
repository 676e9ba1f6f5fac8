// The cases that all libraries share for the fate of an attempt.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';

import { DeadLetter, Postpone, RetryAfter, Sleep } from 'laneway';

import { asUnknownJob } from '../dist/worker/details.js';
import { canDeadLetter, fateOf, isLastFailure } from '../dist/worker/fate.js';

const { defaults, cases } = JSON.parse(readFileSync(new URL('../../fate-cases.json', import.meta.url), 'utf8'));
const VERBS = { fail: 'nack', deadLetter: 'dead-letter', release: 'release', sleep: 'sleep' };
const THROWN = {
  error: new Error('boom'),
  retryAfter: new RetryAfter(5_000, 'boom'),
  deadLetter: new DeadLetter('boom'),
  postpone: new Postpone(5_000),
  sleep: new Sleep(5_000),
  timedOut: new Error('the handler timed out after 5000 ms'),
  unknownJob: asUnknownJob(new Error('unknown job "other"')),
  cancelled: new Error('the signal has aborted'),
};

function attemptOf(given) {
  const isJob = given.kind === 'job';
  const { keepsRetrying } = given;
  const declared = {
    maxAttempts: given.declaredLimit ?? undefined,
    canDeadLetter: canDeadLetter({ keepsRetrying }, given.queueLimit !== 0),
  };
  return {
    number: given.attempt,
    job: isJob
      ? { maxAttempts: given.sentLimit, unstarted: given.unstarted, hasBackoff: given.hasBackoff, keepsRetrying }
      : undefined,
    declared: isJob && given.ended !== 'unknownJob' ? declared : undefined,
    backoffMs: given.workerBackoffMs ?? undefined,
    interrupted: { shutdown: 'shutdown', unrenewed: 'lease_lost', lost: 'lease_lost' }[given.interrupted],
    isLost: given.interrupted === 'lost',
    hasTimedOut: given.ended === 'timedOut',
    start: given.awaitsStart ? 'refused' : 'started',
    isCommitted: given.committed,
  };
}

for (const each of cases.filter(({ typescript }) => typescript !== null)) {
  test(each.name, () => {
    const given = { ...defaults, ...each };
    const attempt = attemptOf(given);
    const { ending, failed, warns } = fateOf(attempt, THROWN[given.ended] && { thrown: THROWN[given.ended] });
    const queueLimit = given.queueLimit === 0 ? Infinity : (given.queueLimit ?? undefined);
    // The worker asks the broker whether an unknown job has got its attempt back.
    const isGivenBack = given.ended === 'unknownJob' && given.attempt < 10;
    const isReported =
      ending && failed && !isGivenBack && (isLastFailure(attempt, ending, queueLimit) ?? given.kind === 'job');
    const { verb, delayMs = null, level = null, error = '' } = { ...given.expect, ...given.typescript };
    assert.deepEqual(
      [VERBS[ending?.action] ?? 'ack', ending?.delayMs ?? null, isReported ? 'error' : warns ? 'warning' : null],
      [verb, delayMs, level],
    );
    assert((ending?.error ?? '').includes(error), ending?.error);
  });
}

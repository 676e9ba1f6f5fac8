// The rules of docs/workers.md. A lease has the latest `run` of its handler, and an `excuse` if no worker could keep it.

/** What a follower shows of the run whose output starts at this place. */
export function textOf(output, firstPlace) {
  const expand = (entry) => entry.repeat?.flatMap((span) => output.slice(...span)) ?? entry;
  return output
    .slice(firstPlace)
    .flatMap(expand)
    .map(({ value }) => value)
    .join('');
}

/** Checks the end of a lease, and yields each violation. */
export function* checkLease({ job, run, excuse, at, readAt, item, firstPlace }, verb) {
  if (verb === 'cancel') return;
  if (verb === 'expiry' && readAt !== undefined && !excuse) yield 'rule 1: it got no outcome';
  const isSpent = run?.verb === 'nack' && verb === 'dead-letter' && job.attempts >= job.limit;
  if (verb !== 'expiry' && run?.verb && run.verb !== verb && !isSpent) yield `rule 1: its ${run.verb} became ${verb}`;
  if (item.interrupted && (!run || run.gaveBack)) yield 'its timeline shows an interruption that it did not have';
  if (verb === 'ack' && job.name && item.result !== job.id) yield 'rule 1: its result is lost';
  if (verb !== 'expiry' && run?.emitted && !run.signal.aborted && textOf(job.output, firstPlace) !== run.emitted)
    yield `its output is ${textOf(job.output, firstPlace)}, and not ${run.emitted}`;

  const isOwnFault = run?.hasFailed || job.does === 'crash' || (job.does === 'unknown' && job.deliveries >= 10);
  // Rule 5 wins for a job that must not start twice.
  const wasInterrupted = job.limit === 1 && run?.signal.aborted;
  const wasLost = job.lostLastAttempt && (verb === 'expiry' || item.error?.startsWith('no attempts left'));
  if (job.state === 'failed' && !isOwnFault && !wasInterrupted && !wasLost)
    yield `rule 4: it is a dead letter after ${item.error ?? verb}`;

  // A blocked loop cannot tell a handler anything, and a worker does not know how long a response took.
  const couldTell = !run?.wasBlocked && readAt - at < 100;
  if (job.key && run?.isRunning() && !run.signal.aborted && couldTell) yield 'rule 6: it runs on without its key';
}

/** Checks a call of the handler. `earlier` has the job's other runs. */
export function* checkStart(job, data, earlier) {
  if (data.price !== 5) yield `rule 3: its price is ${data.price}`;
  const isFree = ({ gaveBack, signal }) => gaveBack || (job.limit > 1 && signal.aborted);
  if (job.name && earlier.filter((run) => !isFree(run)).length >= job.limit) yield 'rule 5: it starts too often';
  // Only a job's record tells a worker of a unique key.
  const waits = job.onTimeout ? job.onTimeout === 'wait' : job.key === 'group' || (job.key && job.name);
  if (waits && earlier.some((run) => run.isRunning() && !run.lease.excuse))
    yield 'it runs beside a handler that it should wait for';
}

/** Checks how long a job has waited for its handler. Last attempts and suspects wait for other reasons. */
export function* checkWait({ job, mayWait, readAt }, now) {
  if (job.attempts < job.limit && job.expiries < 2 && now - readAt > (mayWait ? 100 : 0))
    yield `it has waited ${now - readAt} ms for a handler`;
}

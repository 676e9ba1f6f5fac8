/** Keeps a queue's schedules in step with its jobs. A worker does this at its start, and repeats it after a failure. */

import { type LanewayError, NotFoundError, textOf } from '../errors.js';
import { toJson } from '../json.js';
import { listAll, toSeconds } from '../queue.js';
import type { Schedule, ScheduleSpec } from '../wire.js';
import { type JobQueue, KEEP_MS, isForbidden } from './queue.js';

/** @internal */
export async function putSchedules(queue: JobQueue): Promise<void> {
  const { transport } = queue.context;
  for (const [name, { schedule, retries }] of queue.jobs) {
    if (!schedule) continue;
    const parameter = `${queue.name}.${name}`;
    const { everyMs, uniqueKey = await storedUniqueKey(queue, parameter), ...times } = schedule;
    const message = { body: '{}', attributes: { job: name }, uniqueKey, keep: KEEP_MS / 1000, ...retries };
    const every = toSeconds('everyMs', everyMs);
    const body = toJson({ queue: queue.name, ...times, every, message } satisfies ScheduleSpec);
    const request = { parameter, query: { keepPaused: true }, body };
    await transport.request('PUT /v1/schedules/{name}', request).catch((error: LanewayError) => {
      error.message = `cannot put the schedule of job ${JSON.stringify(name)}: ${error.message}`;
      throw error;
    });
  }
}

/** An operator may have set it. */
async function storedUniqueKey({ context }: JobQueue, parameter: string): Promise<string | undefined> {
  try {
    return (await context.transport.request('GET /v1/schedules/{name}', { parameter })).message.uniqueKey ?? undefined;
  } catch (error) {
    if (error instanceof NotFoundError || isForbidden(error)) return undefined;
    throw error;
  }
}

/**
 * Names, or deletes, each schedule that a worker has put for a job that no longer declares it.
 * @internal
 */
export async function reportStaleSchedules(queue: JobQueue, prunes: boolean): Promise<void> {
  const { transport, warn } = queue.context;
  const isStale = ({ name, lane, message }: Schedule): boolean => {
    const job = message.attributes?.job;
    if (job === undefined || lane || name !== `${queue.name}.${job}`) return false;
    return !queue.jobs.get(job)?.schedule && !queue.foreign.has(job);
  };
  try {
    const schedules = await listAll('schedules', (page) =>
      transport.request('GET /v1/schedules', { query: { ...page, queue: queue.name } }),
    );
    for (const { name } of schedules.filter(isStale)) {
      const text = `no job declares the schedule ${JSON.stringify(name)}`;
      if (prunes) await transport.request('DELETE /v1/schedules/{name}', { parameter: name }).catch(ignoreMissing);
      warn(prunes ? `${text}, so it was deleted` : `${text}; laneway-worker --prune-schedules deletes it`);
    }
  } catch (error) {
    if (prunes) throw Object.assign(error as LanewayError, { message: `cannot prune schedules: ${textOf(error)}` });
    // The check is only advice, so it never keeps a worker from starting.
    if (!isForbidden(error)) warn(`cannot check the schedules of ${JSON.stringify(queue.name)}: ${textOf(error)}`);
  }
}

/** Another worker may have deleted it. */
function ignoreMissing(error: unknown): void {
  if (!(error instanceof NotFoundError)) throw error;
}

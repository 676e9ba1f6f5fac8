/** Loads an application's modules, and finds the jobs and handlers that they declare. */

import { resolve } from 'node:path';
import { pathToFileURL } from 'node:url';

import { shareThisCopy } from '../bundles.js';
import { invalid } from '../errors.js';
import { JobQueue } from '../job/queue.js';
import { NO_JOBS } from '../worker/batcher.js';
import { type DeclaredHandler, command } from './registry.js';

/** Read before the modules are loaded, because they may change it. */
export const START_FOLDER = process.cwd();

export interface Declarations {
  /** The queues that have jobs, by name. */
  readonly queues: Map<string, JobQueue>;
  readonly handlers: DeclaredHandler[];
}

export async function loadModules(modules: readonly string[]): Promise<Declarations> {
  shareThisCopy();
  const handlers: DeclaredHandler[] = (command.handlers = []);
  const declared = (command.queues = new Set<JobQueue>());
  for (const path of modules) {
    try {
      await import(pathToFileURL(locate(path)).href);
    } catch (cause) {
      throw new Error(`cannot load ${path}`, { cause });
    }
  }
  const queues = mergeQueues([...declared]);
  for (const [index, { queue, group, takesBatches }] of handlers.entries()) {
    if (takesBatches && group === undefined && queues.has(queue))
      throw invalid(`${NO_JOBS}, so give those of ${JSON.stringify(queue)} another queue`);
    const isShared = handlers.slice(0, index).some((other) => other.queue === queue && other.group === group);
    if (isShared || (group === undefined && queues.has(queue)))
      throw invalid(`a handler of ${JSON.stringify(queue)} would share its messages with another handler or with jobs`);
  }
  return { queues, handlers };
}

/** Modules may each have a client of their own, and still share a queue. */
function mergeQueues(declared: readonly JobQueue[]): Map<string, JobQueue> {
  const queues = new Map<string, JobQueue>();
  for (const { name, context, jobs } of declared.filter(({ jobs }) => jobs.size > 0)) {
    const queue = queues.get(name) ?? new JobQueue(context, name);
    if (!queue.context.transport.equals(context.transport))
      throw invalid(`the queue ${JSON.stringify(name)} has jobs in clients with different URLs or tokens`);
    for (const [jobName, job] of jobs) queue.declare(jobName, job);
    queues.set(name, queue);
  }
  for (const { name, foreign } of declared) for (const job of foreign) queues.get(name)?.foreign.add(job);
  return queues;
}

/** Waits for the sends that handlers have not awaited. */
export async function flushSends(): Promise<void> {
  const buffers = new Set(
    [...(command.queues ?? []), ...(command.handlers ?? [])].map(({ context }) => context.buffer),
  );
  await Promise.all([...buffers].map((buffer) => buffer.close()));
}

function locate(path: string): string {
  try {
    return require.resolve(resolve(START_FOLDER, path));
  } catch {
    throw invalid('there is no such file');
  }
}

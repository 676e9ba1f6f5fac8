/** Loads an application's modules, and finds the jobs that they declare. */

import { resolve } from 'node:path';
import { pathToFileURL } from 'node:url';

import { invalid } from '../errors.js';
import { JobQueue, command } from '../job/queue.js';

/** Read before the modules are loaded, because they may change it. */
export const START_FOLDER = process.cwd();

/** Returns the queues by name. Modules may each have a client of their own, and still share a queue. */
export async function loadQueues(modules: readonly string[]): Promise<Map<string, JobQueue>> {
  const declared = (command.queues = new Set<JobQueue>());
  for (const path of modules) {
    try {
      await import(pathToFileURL(locate(path)).href);
    } catch (cause) {
      throw new Error(`cannot load ${path}`, { cause });
    }
  }
  const queues = new Map<string, JobQueue>();
  for (const { name, context, jobs } of [...declared]) {
    const queue = queues.get(name) ?? new JobQueue(context, name);
    if (!queue.context.transport.equals(context.transport))
      throw invalid(`the queue ${JSON.stringify(name)} has jobs in clients with different URLs or tokens`);
    if (queue.context.transport.codec.bigints !== context.transport.codec.bigints)
      throw invalid(`the queue ${JSON.stringify(name)} has jobs in clients with and without bigints`);
    for (const [jobName, job] of jobs) queue.declare(jobName, job);
    queues.set(name, queue);
  }
  return queues;
}

/** Waits for the sends that handlers have not awaited. */
export async function flushSends(): Promise<void> {
  const buffers = new Set([...(command.queues ?? [])].map(({ context }) => context.buffer));
  await Promise.all([...buffers].map((buffer) => buffer.close()));
}

function locate(path: string): string {
  try {
    return require.resolve(resolve(START_FOLDER, path));
  } catch {
    throw invalid('there is no such file');
  }
}

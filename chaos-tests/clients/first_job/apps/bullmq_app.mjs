import { createRequire } from 'node:module';

import { work } from './handler.mjs';

const { Queue, QueueEvents, Worker } = createRequire(import.meta.url)('bullmq');
const { hostname, port } = new URL(process.env.REDIS_URL ?? '');
const connection = { host: hostname, port: Number(port) };
const queue = new Queue('jobs', { connection });
/** @type {{ waitUntilReady(): Promise<unknown> }} */
let events;

/** @param {number} ms */
export const send = (ms) => queue.add('task', { ms });

/** @type {(count: number, ms: number) => Promise<unknown>} */
export const bulk = (count, ms) => queue.addBulk(Array.from({ length: count }, () => ({ name: 'task', data: { ms } })));

export async function call() {
  // By default it skips the events before its first read, which can include the first result.
  events ??= new QueueEvents('jobs', { connection, lastEventId: String(Date.now() - 1) });
  await events.waitUntilReady();
  await (await send(0)).waitUntilFinished(events);
}

/** @param {{ data: { ms: number } }} job */
const handle = (job) => work(job.data);

if (process.argv[2] === 'work') new Worker('jobs', handle, { connection, concurrency: 8 });

// Runs one job, on the test's broker or in the mode `inline`.
import { inline } from 'laneway/testing';

import { connect, url } from './support.mjs';

let queues = 0;

export const newQueue = (client) => client.messageQueue(`run${queues++}`);

export const textOf = (events) =>
  events.reduce((text, { kind, value }) => (kind === 'start' ? '' : text + (kind === 'output' ? value : '')), '');

export async function all(events) {
  const list = [];
  for await (const event of events) list.push(event);
  return list;
}

/** Runs the queue's jobs until the test's end. */
export function serve(t, queue, mode, options) {
  if (mode === 'inline') t.after(inline({ throwErrors: false }).stop);
  else void queue.jobWorker(options).run();
}

/** Sends a job, and returns its handle. */
export async function start(t, handler, { mode, urls = url, ...options } = {}) {
  const queue = newQueue(connect(t, { urls }));
  const job = queue.job('work', handler, options);
  serve(t, queue, mode);
  return job.send({});
}

// The workers and senders in Node.js. Each line of input is a function's name and arguments, and gets its result.
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';

const isPeer = process.argv[2] === 'bullmq';
const { Client, Queue, QueueEvents, Worker } = createRequire(import.meta.url)(isPeer ? 'bullmq' : 'laneway');
const connection = { host: '127.0.0.1', port: Number(process.env.REDIS_PORT) };
const now = () => performance.timeOrigin + performance.now();

/** @typedef {{ result(): Promise<unknown>, waitUntilFinished(events: unknown): Promise<unknown> }} Sent */
/** @type {(() => Promise<Sent>)[]} */
const senders = [];
/** @type {[worker: number, msUntilStart: number][]} */
const runs = [];
/** @type {{ waitUntilReady(): Promise<unknown> } | undefined} */
let events;

/** @param {number} number */
function sender(number) {
  if (senders[number]) return senders[number];
  const queue = isPeer ? new Queue('jobs', { connection }) : new Client().messageQueue('jobs').declare('task');
  return (senders[number] = () => (isPeer ? queue.add('task', { sent: now() }) : queue.send({ sent: now() })));
}

/** @type {Record<string, (...args: number[]) => unknown>} */
const functions = {
  async work(count) {
    for (let number = 0; number < count; number++) {
      const handle = (/** @type {{ sent: number }} */ { sent }) => runs.push([number, now() - sent]);
      if (isPeer) {
        const process = async (/** @type {{ data: { sent: number } }} */ { data }) => handle(data);
        new Worker('jobs', process, { connection, concurrency: 8 });
      } else {
        const queue = new Client().messageQueue('jobs');
        queue.job('task', handle);
        queue.jobWorker({ concurrency: 8 }).run();
      }
      // The first one creates the queue.
      await sleep(number ? 5 : 1000);
    }
  },
  runs: () => runs.splice(0),
  async send(count, rate, seconds) {
    const sends = [];
    for (let due = now(); sends.length < rate * seconds; due -= (1000 * Math.log(Math.random())) / rate) {
      await sleep(Math.max(due - now(), 0));
      sends.push(sender(sends.length % count)());
    }
    await Promise.all(sends);
  },
  async call(count) {
    if (isPeer) await (events ??= new QueueEvents('jobs', { connection })).waitUntilReady();
    for (let done = 0; done < count; done++) {
      const job = await sender(0)();
      await (isPeer ? job.waitUntilFinished(events) : job.result());
    }
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const [name, args] = JSON.parse(line);
  console.log(JSON.stringify((await functions[name](...args)) ?? null));
}

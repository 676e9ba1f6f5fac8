// The jobs of `scenario.py`. With RELAY_PORT, it is the relay to the browser.
import { appendFileSync, existsSync } from 'node:fs';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

const { Client } = createRequire(import.meta.url)('../../../crates/clients/typescript');
const client = new Client();
const agents = client.messageQueue('agents');

/** @type {(event: string, step: number | string) => void} */
const note = (event, step) => appendFileSync('calls', `${event} ${step}\n`);

/** @type {(job: any, step: number) => Promise<number>} */
const call = async (job, step) => {
  note('called', step);
  for (let number = 0; number < 400; number++) {
    await job.emit(`${step}.${number}é `);
    await sleep(5);
    while (number === 200 && existsSync(`hold-${step}`) && !job.signal.aborted) await sleep(20);
  }
  return step * step;
};

agents.job('answer', async (/** @type {unknown} */ _, /** @type {any} */ job) => {
  for (let step = 0; step < 10; step++) {
    const square = await job.memo(`step ${step}`, call, job, step);
    note('stored', step);
    for (let number = 0; number < 100; number++) await job.emit(`${square}+${number} `);
  }
});

/** @type {(job: any, question: string) => Promise<string[]>} */
const plan = async (job, question) => {
  note('planned', question);
  const urls = Array.from({ length: 10 }, (_, number) => `${question}-${number}`);
  for (const url of urls) await job.emit(`${url}? `);
  return urls;
};

/** @type {(job: any, pages: string[]) => Promise<string>} */
const summarize = async (job, pages) => {
  for (const page of pages) await job.emit(`${page}! `);
  return pages.join(' ');
};

const fetchPage = agents.job('fetch', async (/** @type {{ url: string }} */ { url }, /** @type {any} */ job) => {
  note('fetch', `${url} ${job.id}`);
  if (url.startsWith('endless')) await job.waitFor('never');
  return url.toUpperCase();
});

const read = agents.job('read', async (/** @type {{ url: string }} */ { url }, /** @type {any} */ job) => {
  note('read', `${url} ${job.id}`);
  await job.waitFor('go');
  return job.child('fetch', fetchPage.call({ url }));
});

agents.job('research', async (/** @type {{ question: string }} */ { question }, /** @type {any} */ job) => {
  const urls = await job.memo('plan', plan, job, question);
  if (!(await job.waitFor('approval', { timeoutMs: 3 * 86_400_000, default: false }))) return 'declined';
  const calls = urls.map((/** @type {string} */ url) => read.call({ url }));
  const pages = await job.children('read', calls).finally(async () => {
    while (existsSync('hold-children')) await sleep(20);
  });
  await job.waitFor('publish');
  return job.memo('answer', summarize, job, pages);
});

/** @type {(key: string, value: unknown) => unknown} */
const replacer = (_, value) => (typeof value === 'bigint' ? String(value) : value);

if (process.env.RELAY_PORT) {
  createServer(async ({ url = '', headers }, response) => {
    response.writeHead(200, { 'content-type': 'text/event-stream', 'access-control-allow-origin': '*' });
    const events = client.job(url.split('/')[2]).follow({ after: headers['last-event-id'] });
    for await (const { id, kind, value, state } of events)
      if (kind !== 'log') response.write(`id: ${id}\ndata: ${JSON.stringify({ kind, value, state }, replacer)}\n\n`);
    response.end();
  }).listen(Number(process.env.RELAY_PORT), '127.0.0.1');
}

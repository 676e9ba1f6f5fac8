// Sends every value back to test_typescript.py: `node echo.cjs URL NAME`.
const { Client } = require('../../typescript');

const [url, name] = process.argv.slice(2);
const client = new Client({ urls: url, bigints: true });
const [jobs, kv] = [client.messageQueue(`${name}-jobs`), client.kv(name)];

jobs.job('echo', ({ value }) => value);
jobs.job('copy', async ({ keys }) => {
  for (const key of keys) await kv.put(`${key}-back`, (await kv.get(key)).value, { forever: true });
});

const forward = (queue) => async (message) => void (await queue.send(message.data));
Promise.all([
  jobs.workJobs({ concurrency: 8 }),
  client.laneQueue(`${name}-lane`).work(forward(client.laneQueue(`${name}-lane-back`)), { group: 'g' }),
  client.messageQueue(`${name}-standard`).work(forward(client.messageQueue(`${name}-standard-back`)), { concurrency: 8 }),
]).finally(() => client.close());

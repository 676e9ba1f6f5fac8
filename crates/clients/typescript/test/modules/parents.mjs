import { Client, RetryAfter } from 'laneway';

const queue = new Client().messageQueue(process.env.QUEUE ?? '');
const double = queue.job('double', ({ n }) => 2 * n);

queue.job('work', async (_, job) => {
  const ask = async (name) => await job.waitFor(name);
  // The second promise is rejected while nothing awaits it.
  const [first, second] = [ask('first'), ask('second')];
  const calls = [await first, await second].map((n) => double.call({ n }));
  const results = await job.children('double', calls);
  job.charge(7);
  return results;
});

queue.job('stubborn', async (_, job) => {
  for (;;) if (await job.waitFor('approval').catch(() => false)) return 'approved';
});

queue.job('limited', () => {
  throw new RetryAfter(3_600_000, { pause: true });
});

if (process.env.OWN_WORKER) await queue.workJobs();

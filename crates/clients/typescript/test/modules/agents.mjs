import { Client } from 'laneway';

new Client().messageQueue(process.env.QUEUE ?? '').job('work', async (_, job) => {
  const first = await job.memo('first', () => (job.emit('a'), job.attempt));
  if (job.attempt === 1) process.exit(3);
  job.emit('b');
  return first;
});

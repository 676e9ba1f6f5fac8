import { existsSync, writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { Client } from 'laneway';

const queue = new Client().messageQueue(process.env.QUEUE ?? '');
const { warn } = console;
warn('outside');

queue.job('meet', async ({ number }) => {
  console.log('before %d', number);
  writeFileSync(String(number), '');
  while (!existsSync('0') || !existsSync('1')) await sleep(20);
  warn('after', { number });
});

queue.job('die', (_, job) => (job.log('last'), job.log('words'), process.exit(3)), { maxAttempts: 1 });

queue.job('hang', (_, job) => {
  console.log('not captured');
  job.log('first');
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
});

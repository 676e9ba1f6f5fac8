// Background jobs with retries: one job succeeds, one succeeds on its second attempt, and one becomes a dead letter.
import { Client, DeadLetter, RetryAfter } from 'laneway';

const client = new Client();
/** @type {import('laneway').MessageQueue<{ to: string }>} */
const emails = client.messageQueue('emails');
await emails.create({ deadLetterQueue: 'emails-dead', maxReceives: 5, retryDelayMs: 1000 });

const addresses = ['ada@example.com', 'busy@example.com', 'nobody'];
await Promise.all(addresses.map((to) => emails.send({ to })));

// A service would call emails.work(), which runs until SIGTERM. This one stops after the last job.
let left = addresses.length;
const worker = emails.worker(
  ({ data, attempt }) => {
    if (data.to.startsWith('busy') && attempt === 1) throw new RetryAfter(1000, 'the mailbox is busy');
    if (--left === 0) worker.stop();
    if (!data.to.includes('@')) throw new DeadLetter('not an address');
    console.log(`sent to ${data.to} on attempt ${attempt}`);
  },
  { concurrency: 4 },
);
await worker.run();

for (const letter of await emails.deadLetters()) console.log(`dead letter ${letter.body}: ${letter.error}`);
await client.close();

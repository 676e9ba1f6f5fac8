// A sender or worker of the TypeScript library, with its defaults. `src/failover/agent.rs` describes the protocol.
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';

const [library, role, flag] = process.argv.slice(2);
const { Client } = createRequire(import.meta.url)(library);
const queue = new Client().messageQueue('typescript');
const options = flag === '--one-attempt' ? { maxAttempts: 1 } : {};
const job = queue.job('mark', (/** @type {{n: number}} */ { n }) => console.log(`start ${n}`), options);

if (role === 'work') {
  await queue.workJobs();
} else {
  createInterface(process.stdin).on('line', async (n) => {
    try {
      console.log(`sent ${n} ${(await job.send({ n: Number(n) })).id}`);
    } catch (error) {
      console.log(`error ${n} ${JSON.stringify(String(error))}`);
    }
  });
}

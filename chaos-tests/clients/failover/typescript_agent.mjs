// A sender or worker of the TypeScript library, with its defaults. `src/failover/agent.rs` describes the protocol.
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { parseArgs } from 'node:util';

const { values: flags, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    'one-attempt': { type: 'boolean' },
    concurrency: { type: 'string', default: '1' },
    lanes: { type: 'boolean' },
  },
});
const [library, role] = positionals;
const { Client } = createRequire(import.meta.url)(library);
const client = new Client();
const queue = client.messageQueue('typescript');
const lanes = client.laneQueue('typescript-lanes');
const concurrency = Number(flags.concurrency);
const mark = (/** @type {{n: number}} */ { n }) => console.log(`start ${n}`);
const job = queue.job('mark', mark, flags['one-attempt'] ? { maxAttempts: 1 } : {});
const send = (/** @type {number} */ n) => (flags.lanes ? lanes.send({ n }, { lane: `${n % 16}` }) : job.send({ n }));

if (role === 'work' && flags.lanes) {
  await lanes.work((/** @type {{data: {n: number}}} */ { data }) => mark(data), { group: 'marks', concurrency });
} else if (role === 'work') {
  await queue.workJobs({ concurrency });
} else {
  createInterface(process.stdin).on('line', async (n) => {
    try {
      console.log(`sent ${n} ${(await send(Number(n))).id}`);
    } catch (error) {
      console.log(`error ${n} ${JSON.stringify(String(error))}`);
    }
  });
}

// The Node.js workers of benchmark.py. The argument is `laneway` or `sqs-consumer`.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

const load = createRequire(import.meta.url);
const { LANEWAY_URL: endpoint, BENCHMARK_QUEUE: queue } = process.env;
const concurrency = Number(process.env.BENCHMARK_CONCURRENCY);
assert(endpoint && queue && concurrency);

if (process.argv[2] === 'laneway') {
  const client = new (load('laneway').Client)();
  await client.messageQueue(queue).work(async () => {}, { concurrency });
  await client.close();
} else {
  const { SQS } = load('@aws-sdk/client-sqs');
  const { Consumer } = load('sqs-consumer');
  // The other workers compute no digest of a message either.
  const sqs = new SQS({ endpoint, region: 'us-east-1', md5: false, credentials: { accessKeyId: 'dummy', secretAccessKey: 'dummy' } });
  const { QueueUrl: queueUrl } = await sqs.getQueueUrl({ QueueName: queue });
  // A consumer handles at most 10 messages at once. The batch handler also deletes them with one request.
  for (let left = concurrency; left > 0; left -= 10) {
    const handleMessageBatch = async (/** @type {unknown[]} */ messages) => messages;
    const consumer = Consumer.create({ sqs, queueUrl, batchSize: Math.min(left, 10), pollingWaitTimeMs: 0, handleMessageBatch });
    consumer.on('error', assert.ifError);
    consumer.start();
  }
}

// The JavaScript SDK, which checks MD5 digests, and sqs-consumer, on different nodes.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

const load = createRequire(import.meta.url);
const { SQS, QueueDoesNotExist } = load('@aws-sdk/client-sqs');
const { Consumer } = load('sqs-consumer');
setTimeout(() => assert.fail('timed out'), 180_000).unref();

const { LANEWAY_URLS, AWS_ACCESS_KEY_ID: accessKeyId, AWS_SECRET_ACCESS_KEY: secretAccessKey } = process.env;
assert(LANEWAY_URLS && accessKeyId && secretAccessKey);
const [producer, sqs] = LANEWAY_URLS.split(',').map(
  (endpoint) => new SQS({ endpoint, region: 'us-east-1', maxAttempts: 10, credentials: { accessKeyId, secretAccessKey } }),
);

await assert.rejects(producer.getQueueUrl({ QueueName: 'none' }), QueueDoesNotExist);
const { QueueUrl } = await producer.createQueue({ QueueName: 'js' });
for (let batch = 0; batch < 10; batch++) {
  const Entries = Array.from({ length: 10 }, (_, index) => ({ Id: `${index}`, MessageBody: `é ${batch} ${index}` }));
  await producer.sendMessageBatch({ QueueUrl, Entries });
}

const bodies = new Set();
let batches = 0;
const consumer = Consumer.create({
  sqs,
  queueUrl: QueueUrl,
  batchSize: 10,
  visibilityTimeout: 30,
  heartbeatInterval: 1,
  terminateVisibilityTimeout: true,
  /** @param {{Body: string}[]} messages */
  async handleMessageBatch(messages) {
    batches += 1;
    if (batches === 1) throw new Error('planned failure');
    // Long enough for two heartbeats.
    if (batches === 2) await sleep(2500);
    for (const message of messages) bodies.add(message.Body);
    return messages;
  },
});
consumer.on('error', (/** @type {Error} */ error) => assert.match(error.message, /planned failure|abort/i));
consumer.start();

async function remaining() {
  const { Attributes } = await producer.getQueueAttributes({ QueueUrl, AttributeNames: ['All'] });
  return Number(Attributes.ApproximateNumberOfMessages) + Number(Attributes.ApproximateNumberOfMessagesNotVisible);
}
while (bodies.size < 100 || (await remaining()) > 0) await sleep(100);
const stopped = once(consumer, 'stopped');
consumer.stop({ abort: true });
await stopped;

// The aborted long poll must not take this message.
await producer.sendMessage({ QueueUrl, MessageBody: 'last', DelaySeconds: 2 });
const { Messages } = await producer.receiveMessage({ QueueUrl, WaitTimeSeconds: 20, AttributeNames: ['All'] });
assert.deepEqual([Messages[0].Body, Messages[0].Attributes.ApproximateReceiveCount], ['last', '1']);
console.log('JavaScript SDK and sqs-consumer: ok');

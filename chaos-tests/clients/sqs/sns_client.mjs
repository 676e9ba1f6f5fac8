// The JavaScript SDK for SNS and STS, on different nodes.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

const load = createRequire(import.meta.url);
const { SNS, InvalidParameterException, NotFoundException, paginateListTopics } = load('@aws-sdk/client-sns');
const { SQS } = load('@aws-sdk/client-sqs');
const { STS } = load('@aws-sdk/client-sts');
setTimeout(() => assert.fail('timed out'), 180_000).unref();

const { LANEWAY_URLS, AWS_ACCESS_KEY_ID: accessKeyId, AWS_SECRET_ACCESS_KEY: secretAccessKey } = process.env;
assert(LANEWAY_URLS && accessKeyId && secretAccessKey);
const [first, second, third] = LANEWAY_URLS.split(',').map(
  (endpoint) => ({ endpoint, region: 'us-east-1', maxAttempts: 10, credentials: { accessKeyId, secretAccessKey } }),
);
const [admin, publisher, sqs] = [new SNS(first), new SNS(second), new SQS(third)];

const { Account } = await new STS(first).getCallerIdentity({});
const { TopicArn } = await admin.createTopic({ Name: 'js' });
assert.deepEqual((await admin.listTagsForResource({ ResourceArn: TopicArn })).Tags, []);
const { QueueUrl } = await sqs.createQueue({ QueueName: 'js-subscriber' });
const subscription = { TopicArn, Protocol: 'sqs', Endpoint: `arn:aws:sqs:us-east-1:${Account}:js-subscriber` };
await assert.rejects(admin.subscribe({ ...subscription, Attributes: { FilterPolicy: '{"n": 1}' } }), InvalidParameterException);
const FilterPolicy = JSON.stringify({ n: [{ numeric: ['>=', 5] }] });
const { SubscriptionArn } = await admin.subscribe({ ...subscription, Attributes: { FilterPolicy } });
assert.equal((await publisher.getSubscriptionAttributes({ SubscriptionArn })).Attributes.FilterPolicy, FilterPolicy);

const PublishBatchRequestEntries = Array.from({ length: 10 }, (_, n) => ({
  Id: `${n}`,
  Message: `é & ${n}`,
  MessageAttributes: { n: { DataType: 'Number', StringValue: `${n}` } },
}));
const { Successful, Failed } = await publisher.publishBatch({ TopicArn, PublishBatchRequestEntries });
assert.deepEqual([Successful.length, Failed], [10, []]);
const received = new Set();
while (received.size < 5) {
  const { Messages = [] } = await sqs.receiveMessage({ QueueUrl, MaxNumberOfMessages: 10, WaitTimeSeconds: 20 });
  for (const { Body } of Messages) {
    const { Message, MessageAttributes } = JSON.parse(Body);
    assert.equal(Message, `é & ${MessageAttributes.n.Value}`);
    received.add(MessageAttributes.n.Value);
  }
}
assert.deepEqual([...received].sort(), ['5', '6', '7', '8', '9']);

const listed = [];
for await (const { Topics } of paginateListTopics({ client: publisher }, {})) listed.push(...Topics);
assert(listed.some((topic) => topic.TopicArn === TopicArn));
await admin.deleteTopic({ TopicArn });
await assert.rejects(publisher.publish({ TopicArn, Message: 'late' }), NotFoundException);
console.log('JavaScript SDK (SNS and STS): ok');

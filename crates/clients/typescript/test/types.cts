// Compiled by `npm run lint`: the published declarations must be complete, also for CommonJS.
import { Client, type Message, type MessageQueueInfo, RawJson, type api } from 'laneway';
import { startBroker } from 'laneway/testing';

export async function usage(): Promise<void> {
  const client = new Client({ urls: (await startBroker()).url });
  const orders = client.laneQueue<{ total: number }>('orders');
  await orders.work((message: Message<{ total: number }>) => message.data.total, { group: 'billing' });
  await orders.send(new RawJson('{"total":20}'));
  // @ts-expect-error The payload has the wrong type.
  await orders.send({ total: '20' });
  // @ts-expect-error A message queue has no consumer groups.
  await client.messageQueue('jobs').work(() => undefined, { group: 'billing' });

  const queue: api.Queue = await client.call('PATCH /v1/queues/{id}', { path: { id: 'jobs' }, body: { delay: 1 } });
  const page: api.QueuePage = await client.call('GET /v1/queues');
  // @ts-expect-error The path parameter is missing.
  await client.call('GET /v1/queues/{id}');
  // @ts-expect-error The body has no such field.
  await client.call('PATCH /v1/queues/{id}', { path: { id: queue.id }, body: { dely: 1 } });
  // @ts-expect-error The limit is a number.
  await client.call('GET /v1/queues', { query: { cursor: page.nextCursor ?? undefined, limit: '1' } });
}

// An application's test double needs only the fields of the first release.
export const info: MessageQueueInfo = { name: 'jobs', type: 'fifo', paused: false, retention: 60 };

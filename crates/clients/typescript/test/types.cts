// Compiled by `npm run lint`: the published declarations must be complete, also for CommonJS.
import {
  Client,
  type JobHandle,
  type Message,
  type MessageQueueInfo,
  RawJson,
  type StandardSchema,
  type api,
} from 'laneway';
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

export async function jobs(client: Client, schema: StandardSchema<{ at: string }, { at: Date }>): Promise<number> {
  const media = client.messageQueue('media');
  const resize = media.job('resize', async ({ url }: { url: string }) => ({ thumb: url }));
  const report = media.job('report', (_, job) => job.attempt, { cron: '@daily' });
  const year = media.job('year', ({ at }) => at.getFullYear(), { schema });
  const handle: JobHandle<{ thumb: string }> = await resize.send({ url: 'a.png' }, { priority: 5 });
  client.workflow().step('all', [resize.call({ url: handle.id }), report.call(), year.call({ at: '2026' })]);
  // @ts-expect-error The argument has the wrong type.
  await resize.send({ url: 1 });
  // @ts-expect-error The arguments are missing.
  resize.call();
  // @ts-expect-error A sender passes the schema's input.
  await year.send({ at: new Date() });
  // @ts-expect-error The handler gets the schema's output.
  media.job('wrong', ({ at }: { at: string }) => at, { schema });
  return (await report.send()).result();
}

// An application's test double needs only the fields of the first release.
export const info: MessageQueueInfo = { name: 'jobs', type: 'fifo', paused: false, retention: 60 };

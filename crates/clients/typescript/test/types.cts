// Compiled by `npm run lint`: the published declarations must be complete, also for CommonJS.
import { Client, type Message, RawJson } from 'laneway';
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
}

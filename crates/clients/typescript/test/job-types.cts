// Compiled by `npm run lint`: a program may type a job's values as they are sent, or as they arrive through JSON.
import { outboxInsert } from 'laneway';
import type { AsJson, Client, Job, JobDefinition, JobHandle, MessageQueue, StandardSchema } from 'laneway';

interface User {
  name: string;
  tags?: readonly string[];
  friends: User[];
  position: [number, number];
}
type Json = null | string | number | Json[] | { [key: string]: Json };
type Times = Date | Times[];
interface Visits {
  times: Times;
  pair: [string, Date];
  last?: readonly { at: Date | null }[];
}
class Session {
  private readonly secret = '';
  at = new Date();
}
class Point {
  x = 0;
}
class Money {
  cents = 0;
  format(): string {
    return `${this.cents}`;
  }
}

export function changed(queue: MessageQueue): void {
  queue.job('date', ({ at }: { at: Date }) => at.getTime());
  queue.job('inferred', ({ at }: { at: Date }, job) => job.progress(at.getTime()));
  queue.job('nested', (args: { visits?: { at: Date | null }[] }) => args, { maxAttempts: 1 });
  queue.job<Times>('times', () => undefined);
  queue.job('tuple', (args: [string, Date]) => args);
  queue.job('class', ({ price }: { price: Money }) => price.format());
  queue.job('map', (args: { map: Map<string, number> }) => args);
  queue.job('set', (args: { set: Set<string> }) => args);
  queue.job('bytes', (args: { bytes: Buffer }) => args);
}

export async function accepted(queue: MessageQueue, schema: StandardSchema<{ at: Date }>): Promise<void> {
  queue.job('user', (user: User) => user) satisfies JobDefinition<User, User>;
  queue.job('json', (json: Json) => json) satisfies JobDefinition<Json, Json>;
  queue.job('fields', (args: { point: Point; id: string & { brand: 'id' }; rest: Record<string, unknown> }) => args);
  queue.job('unknown', (args: unknown) => args);
  queue.job('object', (args: object) => args);
  queue.job('throws', () => Promise.reject(new Error('never')));
  (await queue.job('any', (args: any) => args).run(1)).anything();
  queue.job('converted', ({ at }: AsJson<{ at: Date }>) => at.length);
  await queue.job('either', ({ at }: { at: Date | string }) => new Date(at).getTime()).send({ at: new Date() });
  await queue.job('schema', ({ at }) => at.getTime(), { schema }).send({ at: new Date() });
}

export async function results(client: Client, queue: MessageQueue): Promise<void> {
  const stamp = queue.job('stamp', async () => ({ at: new Date(), price: new Money() }));
  const handle: JobHandle<{ at: string; price: { cents: number } }> = await stamp.send();
  client.workflow().step(handle.id, [stamp.call()]);
  stamp satisfies JobDefinition<void, { at: Date; price: Money }>;
  stamp satisfies JobDefinition<void, AsJson<{ at: Date; price: Money }>>;
  (await stamp.sendAndWait(undefined, { priority: 5, timeoutMs: 1_000 })).price.cents satisfies number;
  // @ts-expect-error It takes the job's arguments.
  await stamp.sendAndWait({ at: 1 });
  const result = await stamp.run();
  result.at = new Date(result.at);
  // @ts-expect-error The other fields keep their types.
  result.price.cents satisfies string;
  const nested = await queue.job('nested', (args: Visits) => args).run({ times: [], pair: ['a', new Date()] });
  nested satisfies Visits;
  nested satisfies AsJson<Visits>;
  // @ts-expect-error The same holds in a tuple.
  nested.pair[0] satisfies number;
  (await queue.job('private', () => new Session()).run()) satisfies Session;
  (await queue.info()).approximate?.visible satisfies number | undefined;
}

export async function foreign(
  client: Client,
  queue: MessageQueue,
  schema: StandardSchema<{ n: number }>,
): Promise<void> {
  const resize = queue.declare<{ url: string }, string>('resize', { maxAttempts: 3 });
  (await resize.send({ url: 'a' })) satisfies JobHandle<string>;
  client.transaction().send(resize.call({ url: 'a' })) satisfies JobHandle<string>;
  (await outboxInsert(resize.call({ url: 'a' }))).handle satisfies JobHandle<string>;
  client.workflow().step('step', [resize.call({ url: 'a' })]);
  // @ts-expect-error The argument has the wrong type.
  await resize.send({ url: 1 });
  // @ts-expect-error The schema gives the type.
  await queue.declare('count', { schema }).send({ n: '1' });
  // @ts-expect-error It has no handler.
  await resize.run({ url: 'a' });
  queue.job('retried', () => {}, { retryOn: [RangeError], giveUpOn: [TypeError] });
  client.use((operation, next) => (operation.kind === 'send' ? (operation.attributes.tenant = 'a') : next()));
}

// An application's own wrappers are generic.
export function declare<A, R>(queue: MessageQueue, handler: (args: A, job: Job) => R): JobDefinition<A, Awaited<R>> {
  return queue.job('generic', handler);
}

export async function call<A extends { id: string }, R>(
  queue: MessageQueue,
  handler: (args: A) => Promise<R>,
  args: A,
): Promise<R> {
  const job = queue.job(args.id, async (given: { args: A }) => handler(given.args));
  const result = await (await job.send({ args })).result();
  return result;
}

export function logs(queue: MessageQueue): void {
  queue.job('inferred', (args: { url: string }, job) => job.log(args.url));
  queue.job<{ url: string }>('explicit', ({ url }, job) => job.log(url));
}

/** A program may have given its own meaning to `group`. */
interface OwnJob extends Job {
  readonly group: number;
}

export function groups(queue: MessageQueue, own: OwnJob): JobDefinition<void, string | undefined> {
  const next = queue.job('next', (_: void, job) => job.group);
  queue.job('first', (_: void, { group }) => next.send(undefined, { group }).then(() => own.group));
  void next.run(undefined, own);
  return next;
}

export async function withMemos(queue: MessageQueue): Promise<number | undefined> {
  const count = queue.job('count', async (args: { text: string }, job) => {
    // @ts-expect-error The arguments must fit the function.
    await job.memo('wrong', (text: string) => text, 1);
    await job.emit(args.text);
    return job.memo('length', (text: string) => Promise.resolve(text.length), args.text);
  });
  for await (const event of (await count.send({ text: '' })).follow()) if (event.kind === 'end') return event.result;
  return undefined;
}

export function withWaits(queue: MessageQueue): void {
  const [read, count] = [queue.job('read', (url: string) => url), queue.job('count', () => 1)];
  queue.job('parent', async (urls: string[], job) => {
    const calls = urls.map((url) => read.call(url));
    (await job.memo({ key: 'slow', timeoutMs: 1 }, () => 1)) satisfies number;
    (await job.waitFor<boolean>('approval', { timeoutMs: 1, default: false })) satisfies boolean;
    (await job.children('all', calls)) satisfies string[];
    (await job.children('pair', [read.call(''), count.call()])) satisfies [string, number];
    (await job.child('one', count.call(undefined, { cost: 2 }))) satisfies number;
    // @ts-expect-error It may be an error.
    (await job.child('maybe', count.call(), { returnErrors: true })) satisfies number;
  });
}

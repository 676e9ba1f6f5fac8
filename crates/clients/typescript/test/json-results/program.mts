// Compiled alone by `npm run lint`, because the option applies to a whole program.
import type { MessageQueue } from 'laneway';

declare module 'laneway' {
  interface TypeOptions {
    jsonResults: true;
  }
}

export async function parts(queue: MessageQueue): Promise<number[]> {
  const { at } = await queue.job('field', () => ({ at: new Date() })).run();
  // @ts-expect-error It is a string.
  at.getTime();
  const handle = await queue.job('date', () => new Date()).send();
  return (await handle.result()).split('-').map((part) => part.length);
}

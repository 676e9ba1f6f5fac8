// Compiled alone by `npm run lint`: a program for 0.8 may have given `Job` members that a handler's job now has.
import type { MessageQueue } from 'laneway';
import { testJob } from 'laneway/testing';

declare module 'laneway' {
  interface Job {
    group?: number;
    memo?: Map<string, number>;
    emit?: (name: string, count: number) => void;
  }
}

export function declare(queue: MessageQueue): void {
  queue.job('own', (_: unknown, job) => {
    [job.group, job.memo] = [1, new Map()];
    job.emit?.('started', job.memo.size);
  });
  testJob().emit = (name, count) => name.repeat(count);
}

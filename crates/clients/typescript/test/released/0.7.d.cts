// The types and methods that release 0.7 added or changed. Its other public types are those of 0.6.
import type * as now from 'laneway';

import type * as v5 from './0.5.cjs';

export interface AdjustableWorker extends v5.Worker {
  setConcurrency(concurrency: number): void;
}
export interface BatchMessage<T = unknown> extends v5.Message<T> {
  fail(error: unknown): void;
}
export type BatchHandler<T = unknown> = (messages: BatchMessage<T>[]) => unknown;
export interface BatchOptions {
  size: number;
  waitMs?: number;
}
export interface ClientOptions extends v5.ClientOptions {
  replaceJobs?: boolean;
}
export interface Job extends v5.Job {
  readonly sleeps?: number;
  readonly wakeValue?: unknown;
}
export interface MessageQueueSettings extends v5.MessageQueueSettings {
  deadLetterOnRetention?: boolean;
  fairGroups?: boolean;
}
export declare class Sleep extends Error {
  readonly name: 'Sleep';
  readonly delayMs: number;
}
export declare class JobHandle {
  wake(value?: unknown): Promise<void>;
}
declare class Queue<Options extends [v5.WorkOptions?]> {
  worker(handler: v5.Handler, ...[options]: Options): AdjustableWorker;
  workBatches(handler: BatchHandler, options: Options[0] & BatchOptions): Promise<void>;
  batchWorker(handler: BatchHandler, options: Options[0] & BatchOptions): AdjustableWorker;
  batchHandler(handler: BatchHandler, options: Options[0] & BatchOptions): BatchHandler;
  pause(): Promise<void>;
  resume(): Promise<void>;
}
export declare class LaneQueue extends Queue<[options: v5.LaneWorkOptions]> {}
export declare class MessageQueue extends Queue<[options?: v5.WorkOptions]> {
  jobWorker(options?: v5.WorkOptions): AdjustableWorker;
  purgeWaiting(options?: { includeDelayed?: boolean }): Promise<number>;
  findJob<R = unknown>(uniqueKey: string, options?: { group?: string }): Promise<now.JobHandle<R> | undefined>;
}
export declare function testBatch<T>(values: readonly T[]): (BatchMessage<T> & { failure?: unknown })[];

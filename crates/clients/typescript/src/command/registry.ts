/** What the worker command shares with the modules and workers of its process. In any other program, it is empty. */

import type { JobQueue } from '../job/queue.js';
import type { Delivery } from '../message.js';
import type { Context, WorkOptions } from '../queue.js';
import type { Worker } from '../worker.js';
import type { Health } from './health.js';

/** @internal */
export interface DeclaredHandler {
  readonly context: Context;
  readonly queue: string;
  /** Only a lane queue's handler has one. */
  readonly group: string | undefined;
  readonly takesBatches?: boolean;
  worker(flags: WorkOptions): Worker;
}

/** @internal */
export interface WorkerStatus {
  readonly queue: string;
  readonly leaseMs: number;
  /** Whether the broker has responded to a receive. */
  readonly isReceiving: boolean;
  readonly running: readonly Delivery<unknown>[];
  /** Whether no further handler can start. */
  readonly isFull: boolean;
  /** Whether a stop would still wait for one of its handlers. */
  readonly awaitsHandlers: boolean;
  /** When the worker last held a message that was not postponed. */
  readonly busyAt: number;
  /** The start of the latest long poll that ran its full time without a message. */
  readonly emptyAt: number;
}

/** @internal */
export const command: {
  queues?: Set<JobQueue>;
  handlers?: DeclaredHandler[];
  workers?: Set<{ status(): WorkerStatus }>;
  /** Tells the command's own workers from those that the application runs. */
  isStarting?: boolean;
  health?: Health | undefined;
  /** The length of a long poll. */
  pollMs?: number;
  cancelTimeoutMs?: number | undefined;
  /** In a child process: has the parent give back the jobs that it has prefetched from this queue. */
  askParent?: (queue: string) => Promise<void>;
  isExiting?: boolean;
} = {};

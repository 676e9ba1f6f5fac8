/** What the modules declare while the worker command loads them. In any other program, nothing is collected. */

import type { JobQueue } from '../job/queue.js';
import type { Context, WorkOptions } from '../queue.js';
import type { Worker } from '../worker.js';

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
export const command: { queues?: Set<JobQueue>; handlers?: DeclaredHandler[]; isExiting?: boolean } = {};

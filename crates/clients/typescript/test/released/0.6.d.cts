// The methods that release 0.6 added or changed. Its other public types are those of 0.5.
import type * as now from 'laneway';

import type { Entry, Job, JobOptions, LaneQueueInfo } from './0.5.cjs';

export declare class Kv<T = unknown> {
  wait(
    versions: Readonly<Record<string, number>>,
    options?: { timeoutMs?: number },
  ): Promise<Map<string, Entry<T> | undefined>>;
}
export declare class LaneQueue {
  info(page?: { lanes?: number | undefined; cursor?: string | undefined }): Promise<LaneQueueInfo>;
}
export declare class MessageQueue {
  job<Args = void>(
    name: string,
    handler: (args: Args, job: Job) => unknown,
    options?: JobOptions & { schema?: undefined },
  ): now.JobDefinition<Args>;
}

/** The options of a send to a message queue. */

import { checkInteger, invalid } from './errors.js';
import type { Due } from './jobs.js';
import type { RetryOptions } from './retries.js';

const UUID = /^([\da-f]{8})-?([\da-f]{4})-?([\da-f]{4})-?([\da-f]{4})-?([\da-f]{12})$/;

/** `jobId`, `cost`, `maxAttempts` and `backoff` are for jobs, so a queue's own `send` needs `keepMs` with them. */
export interface MessageSendOptions extends Due, RetryOptions {
  /** The FIFO group, which a FIFO queue requires. Its messages are handled in the order of the calls to `send`. Also the key of `limits`. */
  group?: string;
  /** The queue stores each id once within five minutes. */
  dedupId?: string;
  /** Standard queues only: 0, the default, to 9, which is delivered first. */
  priority?: number;
  /** Standard queues only: while a message with this key is in the queue, the send is a duplicate. */
  uniqueKey?: string;
  /** `replace` gives the waiting message with this `uniqueKey` the new payload and due time. The default is `ignore`. */
  onDuplicate?: 'ignore' | 'replace';
  /** With `replace`: the message is due at most this long after the first send that it replaces. */
  maxWaitMs?: number;
  /** What the job counts for in the rates of its queue and tenant: 1, the default, to 1,000,000. */
  cost?: number;
  /** The time from when the message is due until it expires. */
  ttlMs?: number;
  /** Makes the message a job, whose record lasts this long after its end: a minute to 30 days. */
  keepMs?: number;
  /** A UUID as the job's id, instead of `dedupId` or `uniqueKey`. While its record lasts, a second send is a duplicate. */
  jobId?: string;
  /** At most 10. */
  attributes?: Record<string, string>;
}

/**
 * Returns the form that the broker's responses have.
 * @internal
 */
export function checkJobId(id: string): string {
  const parts = typeof id === 'string' && UUID.exec(id.toLowerCase());
  if (!parts) throw invalid('jobId must be a UUID');
  return parts.slice(1).join('-');
}

/** @internal */
export function checkCost(cost: number | undefined): number | undefined {
  return cost === undefined ? undefined : checkInteger('cost', cost, 1, 1_000_000);
}

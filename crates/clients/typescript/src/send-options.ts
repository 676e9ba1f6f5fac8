/** The options of a send to a message queue. */

import type { Due } from './jobs.js';

export interface MessageSendOptions extends Due {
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
  /** The time from when the message is due until it expires. */
  ttlMs?: number;
  /** Makes the message a job, whose record lasts this long after its end: a minute to 30 days. */
  keepMs?: number;
  /** At most 10. */
  attributes?: Record<string, string>;
}

/** The SQL that writes a message to an outbox table. */

import { defaultCodec } from './codec.js';
import { checkName, invalid } from './errors.js';
import { JobCall } from './job/call.js';
import { toJson } from './json.js';
import { type LaneSendOptions, pushItem } from './lane-queue.js';
import { type MessageSendOptions, sendMessage } from './message-queue.js';
import { activeTraceparent } from './tracing.js';

/** The options of `send`. With `lane`, the queue is a lane queue, and otherwise a message queue. */
export type OutboxOptions = (MessageSendOptions | (LaneSendOptions & { lane: string })) & {
  /** `TABLE` or `SCHEMA.TABLE`. The default is `laneway_outbox`. */
  table?: string;
};

/** The argument of node-postgres's `query`. */
export interface OutboxStatement {
  text: string;
  values: (string | null)[];
}

/** Sends nothing. Run the statement in your transaction, and `laneway outbox relay` sends the message after the commit. */
export function outboxInsert(queue: string, data: unknown, options: OutboxOptions = {}): OutboxStatement {
  checkName("a queue's name", queue);
  if (data instanceof JobCall)
    throw invalid(`for a job, pass its arguments and { attributes: { job: ${JSON.stringify(data.name)} } }`);
  const { table = 'laneway_outbox', ...send } = options;
  if (!/^(\w{1,55}\.)?\w{1,55}$/.test(table))
    throw invalid('table must be TABLE or SCHEMA.TABLE, of letters, digits and underscores');
  const quoted = table.replace('.', '"."');
  const text = `INSERT INTO "${quoted}" (kind, queue, key, body, options) VALUES ($1, $2, $3, $4, $5)`;
  if ('lane' in send) {
    const fields = { transactionId: send.dedupId, traceparent: activeTraceparent() };
    return {
      text,
      values: ['lane', queue, pushItem(queue, send).partition, defaultCodec.encode(data), toJson(fields)],
    };
  }
  const { body, groupId, ...fields } = sendMessage(defaultCodec, data, send);
  return { text, values: ['message', queue, groupId ?? null, body, toJson(fields)] };
}

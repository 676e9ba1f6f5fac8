/** The SQL that writes a message to an outbox table. */

import { defaultCodec } from './codec.js';
import { checkName, invalid } from './errors.js';
import { JobCall, type JobSendOptions } from './job/call.js';
import type { JobHandle } from './job/handles.js';
import { toJson } from './json.js';
import { type LaneSendOptions, pushItem } from './lane-queue.js';
import { type MessageSendOptions, sendMessage } from './message-queue.js';
import { activeTraceparent } from './tracing.js';
import type { SendMessage } from './wire.js';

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

export interface JobOutboxStatement<R = unknown> extends OutboxStatement {
  /** Its `result` gives the relay the client's delivery timeout to send the job. */
  handle: JobHandle<R>;
}

/** The statement for a job, with its handle. It is asynchronous, because the job's schema and middleware may be. */
export function outboxInsert<R>(
  call: JobCall<R>,
  options?: JobSendOptions & Pick<OutboxOptions, 'table'>,
): Promise<JobOutboxStatement<R>>;
/** Sends nothing. Run the statement in your transaction, and `laneway outbox relay` sends the message after the commit. */
export function outboxInsert(queue: string, data: unknown, options?: OutboxOptions): OutboxStatement;
export function outboxInsert(
  queue: JobCall | string,
  data: unknown,
  options: OutboxOptions = {},
): OutboxStatement | Promise<JobOutboxStatement> {
  if (queue instanceof JobCall) return insertJob(queue, data ?? {});
  checkName("a queue's name", queue);
  if (data instanceof JobCall) throw invalid('a call names its queue, so pass it first: await outboxInsert(call)');
  const { table, ...send } = options;
  const text = insertInto(table);
  if ('lane' in send) {
    const fields = { transactionId: send.dedupId, traceparent: activeTraceparent() };
    return {
      text,
      values: ['lane', queue, pushItem(queue, send).partition, defaultCodec.encode(data), toJson(fields)],
    };
  }
  return { text, values: messageRow(queue, sendMessage(defaultCodec, data, send)) };
}

async function insertJob(
  call: JobCall,
  { table, ...options }: JobSendOptions & Pick<OutboxOptions, 'table'>,
): Promise<JobOutboxStatement> {
  const text = insertInto(table);
  const { handle, encode } = call.prepare(options);
  return { text, values: messageRow(call.queue.name, await encode()), handle };
}

function insertInto(table = 'laneway_outbox'): string {
  if (!/^(\w{1,55}\.)?\w{1,55}$/.test(table))
    throw invalid('table must be TABLE or SCHEMA.TABLE, of letters, digits and underscores');
  return `INSERT INTO "${table.replace('.', '"."')}" (kind, queue, key, body, options) VALUES ($1, $2, $3, $4, $5)`;
}

function messageRow(queue: string, { body, groupId, ...fields }: SendMessage): OutboxStatement['values'] {
  return ['message', queue, groupId ?? null, body, toJson(fields)];
}

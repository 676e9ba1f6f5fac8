/** Sends a job through the route that also waits for its end. */

import { toJson } from '../json.js';
import { type AwaitedSend, type Outgoing, SEND_WAIT_MS } from '../producer.js';
import { testMode } from '../testing/switches.js';
import type { Transport } from '../transport.js';
import type { SendMessage } from '../wire.js';

const ARGUMENTS_CHARS_MAX = 64 << 10;
const STRING = /"[^"\\]*(?:\\.[^"\\]*)*"/g;

/**
 * Returns nothing if the message needs a plain send. So it does in a test mode, which runs a job after that.
 * @internal
 */
export function waitingSend(transport: Transport, queue: string, message: SendMessage): Outgoing['storeAndWait'] {
  if (testMode.standIn || message.body.length > ARGUMENTS_CHARS_MAX || !isStoredAsGiven(message.body)) return undefined;
  const { body: args, ...controls } = message;
  const { job: name, ...attributes } = message.attributes ?? {};
  const fields = toJson({ ...controls, name, attributes, waitTime: SEND_WAIT_MS / 1000 });
  const body = `{"arguments":${args},${fields.slice(1)}`;
  return async (requestId, node): Promise<AwaitedSend> => {
    const request = { parameter: queue, body, headers: { 'idempotency-key': requestId }, node, waitMs: SEND_WAIT_MS };
    const { id, duplicate, job } = await transport.attempt('POST /v1/queues/{id}/jobs', request);
    return { id, duplicate, jobId: id, status: job ?? undefined };
  };
}

/** The route drops whitespace and turns null into `{}`, so the broker would not recognize a plain retry. */
function isStoredAsGiven(json: string): boolean {
  return json !== 'null' && !/\s/.test(json.replace(STRING, ''));
}

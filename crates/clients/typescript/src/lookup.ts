/** Finds a message by the id that its send returned. */

import { NotFoundError, checkName } from './errors.js';
import type { Transport } from './transport.js';
import type { FoundMessage } from './wire.js';

/** @internal */
export async function findMessage(
  transport: Transport,
  id: string,
  query: { kind?: string; queue?: string } = {},
): Promise<FoundMessage | undefined> {
  try {
    return await transport.call('GET /v1/messages/{message}', { parameter: checkName("a message's id", id), query });
  } catch (error) {
    if (error instanceof NotFoundError && error.code === 'message_not_found') return undefined;
    throw error;
  }
}

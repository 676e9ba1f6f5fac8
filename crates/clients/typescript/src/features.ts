/** Checks that the cluster is recent enough for a worker. */

import { LanewayError, UnavailableError } from './errors.js';
import type { Transport } from './transport.js';

/** The feature level of the previous release. */
const LEVEL_MIN = 9;

/** Makes one attempt. It passes if no level is reported, because a proxy may hide or replace the route. */
export async function checkLevel(transport: Transport, signal: AbortSignal | undefined): Promise<void> {
  if (!transport.hasBroker) return;
  // A node with a partition down responds with 503, and may still serve the worker's queue.
  const health = await transport.attempt('GET /health', { allowsUnready: true, signal }).catch((error: unknown) => {
    if (error instanceof UnavailableError && error.code !== 'bad_response') throw error;
  });
  const level = health?.featureLevel ?? LEVEL_MIN;
  if (level >= LEVEL_MIN) return;
  const text =
    `the cluster is at feature level ${level}, and this library needs level ${LEVEL_MIN}: ` +
    `upgrade the brokers to 0.${LEVEL_MIN} or later, then run "laneway ctl cluster finalize"`;
  // Such a node may not have read the cluster's level yet.
  const Failure = health?.status === 'settling' ? UnavailableError : LanewayError;
  throw new Failure(text, { code: 'feature_level_too_low' });
}

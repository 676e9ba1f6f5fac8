/** Asks the broker for the cluster's feature level. */

import { LanewayError, UnavailableError } from './errors.js';
import { remember } from './remember.js';
import type { Transport } from './transport.js';

const NAMED_JOBS_LEVEL = 5;
const OWN_LIMITS_LEVEL = 9;

const checks = new WeakMap<Transport, Map<number, () => Promise<boolean>>>();

/** Whether the broker takes a job's own attempts and backoff, and keeps records of scheduled jobs. It makes one attempt. */
export function hasNamedJobs(transport: Transport): Promise<boolean> {
  return hasLevel(transport, NAMED_JOBS_LEVEL);
}

/** Whether a job's own limit ends it also in a queue without a dead-letter queue. It makes one attempt. */
export function hasOwnLimits(transport: Transport): Promise<boolean> {
  return hasLevel(transport, OWN_LIMITS_LEVEL);
}

function hasLevel(transport: Transport, level: number): Promise<boolean> {
  const known = checks.get(transport) ?? new Map<number, () => Promise<boolean>>();
  const check = known.get(level) ?? remember(async () => ((await publicLevel(transport)) ?? 0) >= level, Boolean);
  checks.set(transport, known.set(level, check));
  return check();
}

/** The level that any key may read. A broker before 0.5 reports none, and a proxy may hide the route. */
async function publicLevel(transport: Transport): Promise<number | undefined> {
  try {
    return (await transport.attempt('GET /health', { allowsUnready: true })).featureLevel ?? undefined;
  } catch (error) {
    if (error instanceof UnavailableError && error.code !== 'bad_response') throw error;
    return undefined;
  }
}

/**
 * Whether a request that needs `level` was refused, and is worth repeating in its older form. That is also so if the level
 * is unknown, because a broker before 0.5 tells it only to a key that may monitor the cluster.
 */
export async function needsOlderForm(transport: Transport, error: unknown, level: number): Promise<boolean> {
  if (!(error instanceof LanewayError) || (error.status !== 400 && error.status !== 409)) return false;
  try {
    const known = (await publicLevel(transport)) ?? (await transport.attempt('GET /api/v1/cluster/features', {})).level;
    return known < level;
  } catch {
    return true;
  }
}

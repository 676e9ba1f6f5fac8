/** The defaults of a queue for jobs. */

import { LanewayError } from '../errors.js';
import type { MessageQueueInfo } from '../info.js';
import type { QueueRequest } from '../wire.js';

export const RETENTION_SECONDS_MAX = 14 * 24 * 3600;
export const ATTEMPTS = 10;
const RETRY = { delay: 1, backoff: 'exponential', maxDelay: 3600 } as const;

type Create<T> = (name: string, settings: QueueRequest) => Promise<T>;

/** Returns the settings with which the queue `name` retries its jobs and then moves them there. */
export async function createDeadLetterQueue(create: Create<unknown>, name: string): Promise<QueueRequest> {
  await create(`${name}-dead`, { retention: RETENTION_SECONDS_MAX });
  return { retry: RETRY, redrive: { deadLetterQueue: `name:${name}-dead`, maxReceiveCount: ATTEMPTS } };
}

export async function createWithDefaults<T>(create: Create<T>, name: string, given: QueueRequest): Promise<T> {
  const settings = { ...given, retention: given.retention ?? RETENTION_SECONDS_MAX };
  if (!settings.redrive) {
    try {
      const { retry, redrive } = await createDeadLetterQueue(create, name);
      settings.retry ??= retry;
      settings.redrive = redrive;
    } catch (error) {
      // A long name or the key's scope may allow only the queue itself. Its workers warn.
      if (!isRefusal(error)) throw error;
    }
  }
  if (settings.redrive && (given.deadLetterOnExpiry ?? given.deadLetterOnRetention) === undefined)
    settings.deadLetterOnRetention = true;
  return create(name, settings);
}

function isRefusal(error: unknown): boolean {
  return (
    error instanceof LanewayError && ([400, 403, 409].includes(error.status ?? 0) || error.code === 'queue_exists')
  );
}

export function hasDefaultRetry({ retry }: MessageQueueInfo): boolean {
  return retry?.delay === RETRY.delay && retry.backoff === RETRY.backoff && retry.maxDelay === RETRY.maxDelay;
}

/** Splits a request that is too large. A proxy's limit can be far below the broker's. */

import { LanewayError } from './errors.js';

export function isTooLarge(error: unknown): boolean {
  return error instanceof LanewayError && error.status === 413;
}

/** One job's value, if it is unreadable or too large, makes the broker refuse a whole request. */
export function mayBeOneItem(error: unknown): boolean {
  return isTooLarge(error) || (error instanceof LanewayError && error.status === 400);
}

/** Returns one result for each item. After a 413 it sends the halves in order, and throws only for a single item. */
export async function sendSplitting<T, R>(
  items: readonly T[],
  send: (items: readonly T[]) => Promise<R[]>,
  splitsAfter = isTooLarge,
): Promise<R[]> {
  try {
    return await send(items);
  } catch (error) {
    if (items.length < 2 || !splitsAfter(error)) throw error;
    const middle = items.length >> 1;
    const first = await sendSplitting(items.slice(0, middle), send, splitsAfter);
    return first.concat(await sendSplitting(items.slice(middle), send, splitsAfter));
  }
}

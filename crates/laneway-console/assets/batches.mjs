// Repeats a count or an action on jobs with its cursor, and adds up the batches.

import { shownProject } from './navigation.mjs';
import { request } from './session.mjs';

/** @typedef {{matched: number, done: number, unsearched: number, newestAt: string | null}} Total */

/**
 * @param {string} path It may have a query, to which `parameters` are added.
 * @param {Record<string, string>} parameters
 * @param {(total: Total) => boolean} proceed Is called between batches, and can stop the rest.
 * @returns {Promise<Total & {stopped: boolean}>}
 */
export async function inBatches(path, parameters, proceed) {
  const project = shownProject();
  const url = new URL(`..${path}`, location.href);
  for (const [name, value] of Object.entries(parameters)) url.searchParams.set(name, value);
  /** @type {Total} */
  const total = { matched: 0, done: 0, unsearched: 0, newestAt: null };
  for (;;) {
    const batch = await (await request(url.href, project, { method: 'POST' })).json();
    total.matched += batch.matched;
    total.done += batch.done;
    total.unsearched += batch.unsearched ?? 0;
    total.newestAt ??= batch.newestAt;
    if (!batch.nextCursor || !proceed(total)) return { ...total, stopped: Boolean(batch.nextCursor) };
    url.searchParams.set('cursor', batch.nextCursor);
  }
}

/**
 * A sentence about the jobs that a search by arguments has left out, or nothing if there are none.
 * @param {number} count
 */
export function unsearchedNote(count) {
  return count ? `${count.toLocaleString('en')} more may match, but only the first 4 KiB of their arguments could be searched.` : '';
}

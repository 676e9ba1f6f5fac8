// Counts the jobs in each state, for the list's filter. A search takes many batches, so it goes on between the view's updates.

import { unsearchedNote } from './batches.mjs';
import { all } from './dom.mjs';
import { isWatched, shownProject } from './navigation.mjs';
import { messageOf, request } from './session.mjs';

/** The pause before a count is repeated, as a multiple of the time that it took. */
const REST_FACTOR = 10;
const QUICK_BATCHES = 20;
const TIMEOUT_MS = 20_000;

/**
 * @typedef {object} Count
 * @property {string} path
 * @property {string} project
 * @property {Record<string, number>} [totals]
 * @property {boolean} isComplete
 * @property {string} error
 * @property {number} dueAt
 */

/** @type {Count | undefined} */
let shown;

export function showCounts() {
  const path = all('[data-count-path]', HTMLElement)[0]?.dataset.countPath;
  const project = shownProject();
  if (path !== shown?.path || project !== shown?.project) shown = path ? { path, project, isComplete: false, error: '', dueAt: 0 } : undefined;
  if (shown && shown.dueAt <= performance.now()) repeat(shown);
  draw();
}

/** @param {Count} count */
async function repeat(count) {
  const started = performance.now();
  count.dueAt = Infinity;
  try {
    await addBatches(count);
    count.error = '';
  } catch (error) {
    count.error = messageOf(error);
  }
  count.dueAt = performance.now() + Math.min(REST_FACTOR * (performance.now() - started), 600_000);
  draw();
}

/**
 * A complete count stays on the screen until the next one is complete.
 * @param {Count} count
 */
async function addBatches(count) {
  const url = new URL(`..${count.path}`, location.href);
  /** @type {Record<string, number>} */
  const totals = { all: 0 };
  for (let batches = 0; count === shown; batches++) {
    const started = performance.now();
    const batch = await (await request(url.href, count.project, { signal: AbortSignal.timeout(TIMEOUT_MS) })).json();
    for (const [state, jobs] of Object.entries(batch).filter(([, value]) => typeof value === 'number')) {
      totals[state] = (totals[state] ?? 0) + jobs;
      if (state !== 'unsearched') totals.all += jobs;
    }
    if (!count.isComplete || !batch.nextCursor) Object.assign(count, { totals, isComplete: !batch.nextCursor });
    if (!batch.nextCursor) return;
    draw();
    url.searchParams.set('cursor', batch.nextCursor);
    // The broker spends at most half of the time on it, and a fifth on a long search.
    const pauseMs = Math.max(50, (batches < QUICK_BATCHES ? 1 : 4) * (performance.now() - started));
    do await new Promise((resolve) => setTimeout(resolve, pauseMs));
    while (count === shown && !isWatched());
  }
}

function draw() {
  if (!shown) return;
  const { totals, isComplete, error } = shown;
  for (const cell of all('[data-count]', HTMLElement)) {
    const jobs = totals?.[cell.dataset.count ?? ''];
    cell.textContent = jobs === undefined ? '' : `${jobs.toLocaleString('en')}${isComplete ? '' : '+'}`;
  }
  const progress = isComplete ? unsearchedNote(totals?.unsearched ?? 0) : 'Still counting…';
  for (const note of all('#counting', HTMLElement)) note.textContent = error ? `Cannot count: ${error}` : progress;
}

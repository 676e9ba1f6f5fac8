// Shows the view that the URL names, and keeps it current.

import { all, following, patch } from './dom.mjs';
import { hasToken, messageOf, request } from './session.mjs';

const RETRY_MS = 2000;
const UPDATE_MS = 250;
const TIMEOUT_MS = 20_000;

const root = document.documentElement;
const [app] = all('#app', HTMLElement);
const [offline] = all('#offline', HTMLElement);

let loading = new AbortController();
let timer = 0;
let shownUrl = '';
let previousLoadMs = 0;
let isLoading = false;
let isOutdated = false;

/** @param {string} url */
function projectOf(url) {
  return new URL(url).searchParams.get('project') ?? '';
}

/** The project of the view on the screen, which differs from the address bar's while the next view loads. */
export function shownProject() {
  return projectOf(shownUrl);
}

/** @param {string} target It stays in the current project unless it has a `project` parameter, which may be empty. */
export async function navigate(target) {
  const { pathname } = location;
  const url = new URL(target, location.href);
  const project = url.searchParams.get('project') ?? shownProject();
  if (project) url.searchParams.set('project', project);
  else url.searchParams.delete('project');
  history.pushState(null, '', url);
  await refresh();
  scrollTo(0, 0);
  if (pathname !== location.pathname || document.activeElement === document.body) focusContent();
}

export function focusContent() {
  all('main, [autofocus]', HTMLElement).at(-1)?.focus({ preventScroll: true });
}

/** Loads the view now, with a loading indicator. */
export function refresh() {
  app.ariaBusy = 'true';
  return load();
}

/** Loads the view soon, because what it shows has changed. A load in progress is finished first. */
export function update() {
  if (!isLoading && !isOutdated) poll(UPDATE_MS);
  isOutdated = true;
}

async function load() {
  [isLoading, isOutdated] = [true, false];
  clearTimeout(timer);
  loading.abort();
  loading = new AbortController();
  const { signal } = loading;
  const started = performance.now();
  let intervalMs = RETRY_MS;
  try {
    const url = `views/${location.pathname.split('/').at(-1)}${location.search}`;
    const response = await request(url, projectOf(location.href), { signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]) });
    const html = await response.text();
    if (app.ariaBusy === 'true' || !('frozen' in root.dataset)) show(html);
    intervalMs = Number(all('main', HTMLElement)[0].dataset.refreshMs);
    offline.hidden = true;
  } catch (error) {
    if (signal.aborted) return;
    offline.textContent = `${messageOf(error)}. What you see may be out of date. Retrying…`;
    offline.hidden = false;
  }
  app.ariaBusy = 'false';
  isLoading = false;
  if (isOutdated) intervalMs = UPDATE_MS;
  if (offline.hidden && searchOn(performance.now() - started)) return;
  // A view that is slow twice in a row is polled less often, so that watching adds little load.
  const loadMs = performance.now() - started;
  if (intervalMs) poll(Math.max(intervalMs, Math.min(4 * loadMs, 4 * previousLoadMs, 10 * intervalMs)));
  previousLoadMs = loadMs;
}

/**
 * Moves on from a page that is empty because its search stopped early. The pause leaves the broker half of the time.
 * @param {number} pauseMs
 */
function searchOn(pauseMs) {
  const cursor = all('[data-search-from]', HTMLElement)[0]?.dataset.searchFrom;
  if (!cursor) return false;
  timer = window.setTimeout(() => {
    const url = new URL(location.href);
    url.searchParams.set('cursor', cursor);
    history.replaceState(null, '', url);
    refresh();
  }, pauseMs);
  return true;
}

/** Whether the user can see updates, and wants them. */
export function isWatched() {
  return !document.hidden && !('frozen' in root.dataset);
}

/** @param {number} delayMs */
function poll(delayMs) {
  clearTimeout(timer);
  timer = window.setTimeout(() => (isWatched() ? load() : poll(250)), delayMs);
}

/** @param {string} html A view, in which the server has escaped all user text. */
function show(html) {
  const template = document.createElement('template');
  template.innerHTML = html;
  following(() => patch(app, template.content));
  root.toggleAttribute('data-has-token', hasToken());
  document.title = `${app.querySelector('h1')?.textContent} · Laneway`;
  if (shownUrl !== location.href) {
    for (const input of all('[data-filter]:not(:focus)', HTMLInputElement)) input.value = input.defaultValue;
  }
  shownUrl = location.href;
  document.dispatchEvent(new Event('viewshown'));
}

// Confirms the changes that a view offers, and sends them to the public API.

import { all } from './dom.mjs';
import { navigate, refresh } from './navigation.mjs';
import { messageOf, request } from './session.mjs';

/**
 * @typedef {object} Call
 * @property {string} path
 * @property {string} [method] POST by default.
 * @property {Record<string, unknown>} [body] Form fields are added to it, at the dotted path in their name.
 *
 * @typedef {object} Details
 * @property {string} done What to say after success.
 * @property {string} [then] The view to open afterwards.
 * @property {boolean} [selection] Applies to the checked dead letters.
 * @property {number} [total] The number of dead letters, if it may take several requests.
 * @property {Call & {sum: string[]}} [count] Where to get the number of messages to confirm.
 *
 * @typedef {Call & Details} Action
 */

const TOAST_MS = 6000;

export const [dialog] = all('dialog', HTMLDialogElement);
const [toast] = all('#toast', HTMLElement);
let toastTimer = 0;

// Removing the form also stops a run of batches.
dialog.addEventListener('close', () => dialog.open || dialog.replaceChildren());

export function selectedIds() {
  return all('[name=selected]:checked', HTMLInputElement).map((box) => box.value);
}

/** @param {HTMLElement} button */
export async function start(button) {
  /** @type {Action} */
  const action = JSON.parse(button.dataset.action ?? '');
  const template = button.querySelector('template');
  try {
    if (template) return await confirm(action, document.importNode(template.content, true));
    await send(action);
    await finish(action, action.done);
  } catch (error) {
    say(messageOf(error), 'bad');
  }
}

/**
 * @param {Action} action
 * @param {DocumentFragment} content
 */
async function confirm(action, content) {
  const [form] = all('form', HTMLFormElement, content);
  const [amount] = all('[data-fill]', HTMLElement, form);
  if (action.selection) {
    action.body = { ids: selectedIds() };
    amount.textContent = plural(selectedIds().length, 'dead letter');
  } else if (action.count) {
    const counts = await send(action.count);
    const count = action.count.sum.reduce((sum, path) => sum + valueAt(counts, path.split('.')), 0);
    if (Number.isNaN(count)) throw new Error('The messages cannot be counted now');
    amount.textContent = plural(count, 'message');
  }
  form.addEventListener('submit', () => submit(action, form));
  dialog.replaceChildren(form);
  dialog.showModal();
}

/**
 * @param {Action} action
 * @param {HTMLFormElement} form
 */
async function submit(action, form) {
  const [button] = all('[type=submit]', HTMLButtonElement, form);
  const [alert] = all('[role=alert]', HTMLElement, form);
  button.disabled = true;
  alert.hidden = true;
  try {
    let outcome = action.done;
    if (action.total || action.body?.ids) outcome = await sendBatches(action, form);
    else await send(action, bodyOf(action, form));
    if (form.isConnected) dialog.close();
    await finish(action, outcome);
  } catch (error) {
    if (!form.isConnected) say(messageOf(error), 'bad');
    alert.textContent = messageOf(error);
    alert.hidden = button.disabled = false;
  }
}

/**
 * @param {Action} action
 * @param {HTMLFormElement} form
 */
async function sendBatches(action, form) {
  const [progress] = all('progress', HTMLProgressElement, form);
  progress.max = action.total ?? 1;
  progress.hidden = !action.total;
  let [done, skipped, cursor] = [0, 0, null];
  do {
    progress.value = done + skipped;
    const batch = await send(action, JSON.stringify({ ...action.body, cursor }));
    done += batch.done;
    skipped += batch.skipped;
    cursor = batch.nextCursor;
  } while (cursor && form.isConnected);
  const note = skipped ? ` Skipped ${skipped}: in flight, already gone, or without a source queue.` : '';
  return `${cursor ? 'Stopped. ' : ''}${action.done} ${plural(done, 'dead letter')}.${note}`;
}

/**
 * @param {Call} call
 * @param {string} [body]
 * @returns {Promise<any>}
 */
async function send(call, body = JSON.stringify(call.body ?? {})) {
  const { method = 'POST', path } = call;
  const result = await (await request(`..${path}`, { method, body: method === 'GET' ? null : body })).json();
  // A push or send reports a rejected message inside a successful response.
  const item = (result.messages ?? result)[0];
  if (item?.error) throw new Error(item.error.message ?? item.error);
  if (item?.duplicate) throw new Error('The queue ignored this message as a duplicate');
  return result;
}

/**
 * @param {Action} action
 * @param {HTMLFormElement} form
 */
function bodyOf(action, form) {
  const body = structuredClone(action.body ?? {});
  // A JSON payload is inserted as typed, because parsing would round its large numbers.
  const placeholder = `json-${Math.random()}`;
  let json = '';
  const fields = /** @type {const} */ (['input', 'textarea', 'select']).flatMap((tag) => [...form.querySelectorAll(tag)]);
  for (const field of fields) {
    if (!field.value) continue;
    /** @type {string | number} */
    let value = field.value;
    if (field.type === 'number') value = Number(value);
    if (field.type === 'datetime-local') value = new Date(value).toISOString();
    if ('json' in field.dataset) {
      JSON.parse(field.value);
      [json, value] = [field.value, placeholder];
    }
    const path = field.name.split('.');
    valueAt(body, path.slice(0, -1))[path[path.length - 1]] = value;
  }
  return JSON.stringify(body).replace(`"${placeholder}"`, () => json);
}

/**
 * @param {any} object
 * @param {string[]} path
 */
function valueAt(object, path) {
  return path.reduce((value, name) => value?.[name], object);
}

/**
 * @param {Action} action
 * @param {string} outcome
 */
function finish(action, outcome) {
  say(outcome, 'good');
  return action.then ? navigate(action.then) : refresh();
}

/**
 * @param {string} text
 * @param {'good' | 'bad'} tone
 */
function say(text, tone) {
  toast.textContent = text;
  toast.className = `notice ${tone}`;
  clearTimeout(toastTimer);
  toastTimer = window.setTimeout(() => (toast.textContent = toast.className = ''), TOAST_MS);
}

/**
 * @param {number} count
 * @param {string} noun
 */
function plural(count, noun) {
  return `${count.toLocaleString('en')} ${noun}${count === 1 ? '' : 's'}`;
}

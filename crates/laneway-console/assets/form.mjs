// Fills a dialog's form, and reads a request body from it. A field's name is its dotted path in the body.

import { all } from './dom.mjs';

/**
 * @param {HTMLFormElement} form
 * @param {Record<string, unknown>} body
 * @param {unknown} preview The response that has the numbers to confirm.
 */
export function fill(form, body, preview) {
  for (const field of fieldsOf(form).filter(({ dataset }) => 'prefill' in dataset)) {
    field.value = valueAt(body, pathOf(field.name)) ?? '';
    field.dataset.prefill = field.value;
  }
  for (const element of all('[data-sum]', HTMLElement, form)) {
    const { sum = '', noun } = element.dataset;
    const count = sum.split(' ').reduce((total, path) => total + valueAt(preview, pathOf(path)), 0);
    if (Number.isNaN(count)) throw new Error('The messages cannot be counted now');
    element.textContent = `${count.toLocaleString('en')} ${noun}${count === 1 ? '' : 's'}`;
  }
}

/**
 * The JSON text of `base` with the form's fields added.
 * @param {HTMLFormElement} form
 * @param {Record<string, unknown>} base
 */
export function bodyOf(form, base) {
  const body = structuredClone(base);
  // A JSON payload is inserted as typed, because parsing would round its large numbers.
  const placeholder = `json-${Math.random()}`;
  let json = '';
  for (const field of fieldsOf(form)) {
    const { prefill } = field.dataset;
    // A field changes line breaks, so one that the user has not touched keeps the value of `base`.
    if (field.value === (prefill ?? '')) continue;
    const path = pathOf(field.name);
    if (!field.value && field.type !== 'textarea') {
      delete parentOf(body, path)[path[path.length - 1]];
      continue;
    }
    /** @type {string | number | boolean} */
    let value = field.value;
    // A text area turns CRLF into LF.
    if (String(valueAt(base, path)).includes('\r\n')) value = field.value.replaceAll('\n', '\r\n');
    if (field.type === 'checkbox') value = field.matches(':checked');
    if (field.type === 'number') value = Number(field.value);
    if (field.type === 'datetime-local') value = instantOf(field.value);
    if ('json' in field.dataset) {
      checkJson(field.value);
      [json, value] = [field.value, placeholder];
    }
    parentOf(body, path)[path[path.length - 1]] = value;
  }
  return JSON.stringify(body).replace(`"${placeholder}"`, () => json);
}

/**
 * Bare text is not taken as a string, because a job would read `no` as true.
 * @param {string} text
 */
function checkJson(text) {
  try {
    JSON.parse(text);
  } catch {
    throw new Error('This is not JSON. Put text in double quotes, as in "yes", or write a value such as true, 17 or {"approved": true}.');
  }
}

/**
 * Refuses a local time that a change of the clocks repeats or skips, because `Date` would guess.
 * @param {string} local
 */
function instantOf(local) {
  const dayMs = 86_400_000;
  const asUtc = Date.parse(`${local}Z`);
  /** @param {number} time */
  const offsetAt = (time) => new Date(time).getTimezoneOffset() * 60_000;
  const offsets = new Set([offsetAt(asUtc - dayMs), offsetAt(asUtc + dayMs)]);
  const readings = [...offsets].map((offset) => asUtc + offset).filter((time) => time - offsetAt(time) === asUtc);
  if (readings.length === 1) return new Date(readings[0]).toISOString();
  const problem = readings.length ? 'occurs twice' : 'does not exist';
  throw new Error(`This time ${problem} in your time zone, because the clocks change then. Choose one before or after the change.`);
}

/** @param {HTMLFormElement} form */
function fieldsOf(form) {
  return /** @type {const} */ (['input', 'textarea', 'select']).flatMap((tag) => [...form.querySelectorAll(tag)]);
}

/**
 * The object that holds the field at `path`. It is created only now, so that empty fields leave no empty object.
 * @param {any} object
 * @param {string[]} path
 */
function parentOf(object, path) {
  return path.slice(0, -1).reduce((parent, name) => (parent[name] ??= {}), object);
}

/** @param {string} name Its parts are percent-encoded, so that one can contain a dot. */
function pathOf(name) {
  return name.split('.').map(decodeURIComponent);
}

/**
 * @param {any} object
 * @param {string[]} path
 */
function valueAt(object, path) {
  return path.reduce((value, name) => value?.[name], object);
}

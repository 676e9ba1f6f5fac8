/** Converts payloads to JSON text, and finds their exact text in a response. */

import { randomUUID } from 'node:crypto';
import { types } from 'node:util';

import { invalid, textOf, typeOf } from './errors.js';

const DATA_KEY = '"data":';
/** The response, its list of messages, and the message. */
const MESSAGE_DEPTH = 3;
/** A deeper value takes the slow path, which also finds cycles. */
const PLAIN_DEPTH_MAX = 64;

/** A whole payload that is JSON text already, such as a message's `body`. It is sent unchanged. */
export class RawJson {
  #text: string;

  constructor(text: string) {
    // Half of a surrogate pair has no form in UTF-8.
    if (typeof text !== 'string' || /\p{Surrogate}/u.test(text)) throw invalid('RawJson needs well-formed text');
    try {
      // The text becomes part of a request, which it must not break out of.
      JSON.parse(text);
    } catch {
      throw invalid('RawJson needs the text of one JSON value');
    }
    this.#text = text;
  }

  /**
   * For what `toJson` has returned, which needs no second parse.
   * @internal
   */
  static ofEncoded(text: string): RawJson {
    const json = new RawJson('0');
    json.#text = text;
    return json;
  }

  get text(): string {
    return this.#text;
  }

  /** @internal */
  toJSON(): never {
    throw new TypeError('RawJson must be the whole payload');
  }
}

/**
 * A value that JSON carries in another form.
 * @internal
 */
export interface Change {
  /** Its property or index, which is empty for a whole payload. */
  readonly key: string;
  readonly type: string;
  /** Such as "arrives as a string". */
  readonly becomes: string;
}

/**
 * Rejects a value that JSON would lose, and reports one that it changes.
 * @internal
 */
export function toJson(payload: unknown, changed?: (change: Change) => void): string {
  if (payload instanceof RawJson) return payload.text;
  try {
    return isPlain(payload, 0) ? JSON.stringify(payload) : stringifyChecked(payload, changed);
  } catch (error) {
    throw invalid(`a payload must be a JSON value: ${textOf(error)}`);
  }
}

/** Whether JSON has the value as it is. This costs much less than a replacer. */
function isPlain(value: unknown, depth: number): boolean {
  if (typeof value === 'number') return Math.abs(value) <= Number.MAX_SAFE_INTEGER;
  if (typeof value !== 'object') return typeof value === 'string' || typeof value === 'boolean';
  if (value === null) return true;
  if (depth === PLAIN_DEPTH_MAX || 'toJSON' in value) return false;
  if (Array.isArray(value)) {
    // Unlike `every`, this visits holes.
    for (const item of value) if (!isPlain(item, depth + 1)) return false;
    return true;
  }
  if (hasClass(value)) return false;
  for (const key in value) {
    const item = (value as Record<string, unknown>)[key];
    if (item !== undefined && !isPlain(item, depth + 1)) return false;
  }
  return true;
}

function stringifyChecked(payload: unknown, changed?: (change: Change) => void): string {
  // Node.js 20 cannot write chosen digits, so they are written as a string with a random mark, which is then unquoted.
  let mark: string | undefined;
  const changes = new Map<string, Change>();
  const text = JSON.stringify(payload, function (this: Record<string, unknown>, key: string, value: unknown) {
    rejectLoss(value);
    const original = this[key];
    const becomes = changeOf(original, value, Array.isArray(this));
    if (becomes) changes.set(nameOf(original), { key, type: nameOf(original), becomes });
    const digits = chosenDigits(value);
    return digits === undefined ? value : `${(mark ??= randomUUID())}${digits}`;
  }) as string | undefined;
  if (text === undefined) throw new TypeError(`JSON has no ${typeOf(payload)}`);
  for (const change of changes.values()) changed?.(change);
  return mark ? text.replace(new RegExp(`"${mark}([^"]+)"`, 'g'), '$1') : text;
}

/** A number beyond 2^53 gets an exponent. As plain digits, it would arrive as a `bigint`, often of another value. */
function chosenDigits(value: unknown): string | undefined {
  if (typeof value === 'bigint') return String(value);
  return typeof value === 'number' && Math.abs(value) > Number.MAX_SAFE_INTEGER ? value.toExponential() : undefined;
}

/** `JSON.stringify` writes `null` for NaN, and `{}` for a Promise, Map, Set or Error. */
function rejectLoss(value: unknown): void {
  if (types.isBoxedPrimitive(value) && !types.isSymbolObject(value)) return rejectLoss(value.valueOf());
  if (typeof value === 'number' && !Number.isFinite(value)) throw new TypeError(`JSON has no ${value}`);
  if (typeof value !== 'object' || value === null || Array.isArray(value)) return;
  if (typeOf(value) !== 'Object' && Object.keys(value).length === 0)
    throw new TypeError(`JSON has no ${typeOf(value)}`);
}

/** `value` is the result of the original's `toJSON`, if it has one. An absent property still reads as undefined. */
function changeOf(original: unknown, value: unknown, isItem: boolean): string | undefined {
  if (value === undefined || typeof value === 'function' || typeof value === 'symbol') {
    if (isItem) return 'arrives as null';
    return original === undefined ? undefined : 'is left out';
  }
  const isConverted = typeof (original as { toJSON?: unknown } | null | undefined)?.toJSON === 'function';
  const isInstance = typeof value === 'object' && value !== null && !Array.isArray(value) && hasClass(value);
  if (!isConverted && !isInstance) return undefined;
  const sent: unknown = types.isBoxedPrimitive(value) ? value.valueOf() : value;
  if (sent === null) return 'arrives as null';
  return typeof sent === 'object' ? 'arrives as plain data' : `arrives as a ${typeof sent}`;
}

/** It does not compare with `Object.prototype`, of which each context has its own, as under Jest. */
function hasClass(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype !== null && Object.getPrototypeOf(prototype) !== null;
}

function nameOf(value: unknown): string {
  if (typeof value !== 'object' || value === null) return typeof value;
  if (types.isDate(value) && Number.isNaN(value.getTime())) return 'invalid Date';
  return (hasClass(value) && value.constructor?.name) || 'object with methods';
}

/**
 * Returns the text of each message's `data` in a pop's response, which must be valid JSON.
 * `JSON.parse` rounds large numbers, and gives no access to the text of an object.
 * @internal
 */
export function payloadTexts(response: string): string[] {
  const texts: string[] = [];
  let depth = 0;
  let start: number | undefined;
  for (let at = 0; at < response.length; at++) {
    const char = response[at];
    if (char === '"') {
      if (depth === MESSAGE_DEPTH && response.startsWith(DATA_KEY, at)) start = at + DATA_KEY.length;
      // Skips the string. A regular expression would overflow the stack on millions of escapes.
      for (at++; at < response.length && response[at] !== '"'; at++) if (response[at] === '\\') at++;
    } else if (depth === MESSAGE_DEPTH && start !== undefined && (char === ',' || char === '}')) {
      texts.push(response.slice(start, at));
      start = undefined;
    }
    if (char === '{' || char === '[') depth++;
    else if (char === '}' || char === ']') depth--;
  }
  return texts;
}

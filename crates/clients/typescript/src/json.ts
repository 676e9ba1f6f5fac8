/** Converts payloads to JSON text, and finds their exact text in a response. */

import { invalid, textOf, typeOf } from './errors.js';

const DATA_KEY = '"data":';
/** The response, its list of messages, and the message. */
const MESSAGE_DEPTH = 3;

/** A whole payload that is JSON text already, such as a message's `body`. It is sent unchanged. */
export class RawJson {
  readonly #text: string;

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

  get text(): string {
    return this.#text;
  }

  /** @internal */
  toJSON(): never {
    throw new TypeError('RawJson must be the whole payload');
  }
}

/** @internal */
export function toJson(payload: unknown): string {
  if (payload instanceof RawJson) return payload.text;
  try {
    const text = JSON.stringify(payload) as string | undefined;
    if (text === undefined) throw new TypeError(`JSON has no ${typeOf(payload)}`);
    // A replacer is slow, so it runs only if a value may have been lost.
    if (/null|{}/.test(text)) JSON.stringify(payload, rejectLoss);
    return text;
  } catch (error) {
    throw invalid(`a payload must be a JSON value: ${textOf(error)}`);
  }
}

/** `JSON.stringify` writes `null` for NaN, and `{}` for a Promise, Map, Set or Error. */
function rejectLoss(_key: string, value: unknown): unknown {
  if (typeof value === 'number' && !Number.isFinite(value)) throw new TypeError(`JSON has no ${value}`);
  if (typeof value !== 'object' || value === null || Array.isArray(value)) return value;
  if (typeOf(value) !== 'Object' && Object.keys(value).length === 0)
    throw new TypeError(`JSON has no ${typeOf(value)}`);
  return value;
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

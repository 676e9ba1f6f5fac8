/** Converts an application's values to and from JSON, and warns of each kind of value that changes on the way. */

import { parse } from 'lossless-json';

import { printable } from './errors.js';
import { type Change, toJson } from './json.js';

/** Matches every integer beyond 2^53, and little else. The exact parser is slow, so it runs only after a match. */
const LONG_INTEGER = /(?:^|[:,[])\s*-?(?:9\d{15}|\d{17})/;
/** Classes can be made at run time, so their names have no bound of their own. */
const WARNED_TYPES_MAX = 100;
const KEY_CHARS_MAX = 64;

/** @internal */
export class Codec {
  /** Whether integers beyond 2^53 are read as `bigint`, and a `bigint` can be sent. */
  readonly bigints: boolean;
  readonly #warn: (text: string) => void;
  readonly #warnedTypes = new Set<string>();
  #hasRounded = false;

  constructor(bigints: boolean, warn: (text: string) => void) {
    this.bigints = bigints;
    this.#warn = warn;
  }

  encode(value: unknown): string {
    return toJson(value, { bigints: this.bigints, changed: this.#changed });
  }

  /** Throws `SyntaxError` if the text is not JSON. */
  decode(text: string): unknown {
    const rounded: unknown = JSON.parse(text);
    if ((this.#hasRounded && !this.bigints) || !LONG_INTEGER.test(text)) return rounded;
    let hasBigint = false;
    const parseNumber = (digits: string): number | bigint => {
      if (Number.isSafeInteger(Number(digits)) || /[.eE]/.test(digits)) return Number(digits);
      hasBigint = true;
      return BigInt(digits);
    };
    try {
      const exact = parse(text, undefined, { parseNumber, onDuplicateKey: ({ newValue }) => newValue });
      if (this.bigints) return exact;
      if (hasBigint) this.#rounded('was rounded; to read it exactly, create the client with { bigints: true }');
    } catch {
      // The exact parser is recursive. One such message must not fail the others of its response.
      this.#rounded('may have been rounded, because the JSON is nested too deeply');
    }
    return rounded;
  }

  /** Whether `decode` may change an integer of this JSON text. */
  mayRound(text: string): boolean {
    return !this.bigints && LONG_INTEGER.test(text);
  }

  readonly #changed = ({ key, type, becomes }: Change): void => {
    if (this.#warnedTypes.has(type) || this.#warnedTypes.size >= WARNED_TYPES_MAX) return;
    this.#warnedTypes.add(type);
    const what = key === '' ? 'a value' : `the value of ${JSON.stringify(key.slice(0, KEY_CHARS_MAX))}`;
    this.#warn(`JSON has no ${type}, so ${what} ${becomes}; convert such values before you send them`);
  };

  #rounded(text: string): void {
    if (!this.#hasRounded) this.#warn(`an integer beyond 2^53 ${text}`);
    this.#hasRounded = true;
  }
}

/**
 * For the functions that have no client.
 * @internal
 */
export const defaultCodec = new Codec(false, (text) => console.warn(`laneway: ${printable(text)}`));

/**
 * It rounds no integer, and warns of nothing.
 * @internal
 */
export const exactCodec = new Codec(true, () => undefined);

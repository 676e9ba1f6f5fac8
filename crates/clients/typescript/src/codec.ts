/** Encodes an application's values as JSON, and warns of each kind of value that changes on the way. */

import { printable } from './errors.js';
import { type Change, toJson } from './json.js';

/** Classes can be made at run time, so their names have no bound of their own. */
const WARNED_TYPES_MAX = 100;
const KEY_CHARS_MAX = 64;

/** @internal */
export class Codec {
  readonly #warn: (text: string) => void;
  readonly #warnedTypes = new Set<string>();

  constructor(warn: (text: string) => void) {
    this.#warn = warn;
  }

  encode(value: unknown): string {
    return toJson(value, this.#changed);
  }

  readonly #changed = ({ key, type, becomes }: Change): void => {
    if (this.#warnedTypes.has(type) || this.#warnedTypes.size >= WARNED_TYPES_MAX) return;
    this.#warnedTypes.add(type);
    const what = key === '' ? 'a value' : `the value of ${JSON.stringify(key.slice(0, KEY_CHARS_MAX))}`;
    this.#warn(`JSON has no ${type}, so ${what} ${becomes}; convert such values before you send them`);
  };
}

/**
 * For the functions that have no client.
 * @internal
 */
export const defaultCodec = new Codec((text) => console.warn(`laneway: ${printable(text)}`));

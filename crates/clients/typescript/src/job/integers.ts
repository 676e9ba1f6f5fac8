/** Keeps a job from using an integer that JSON has rounded: with a rounded id, it would succeed on the wrong record. */

import { randomUUID } from 'node:crypto';

import { DeadLetter } from '../errors.js';

/**
 * Parses JSON text so that reading a rounded integer throws `DeadLetter`. The rest of the value stays usable.
 * @internal
 */
export function parseGuarded(what: 'arguments' | 'results' | 'memo', text: string): unknown {
  const get = (): never => {
    throw new DeadLetter(`invalid ${what}: an integer beyond 2^53 needs a client with { bigints: true }`);
  };
  const mark = randomUUID();
  const root = { value: JSON.parse(markRounded(text, mark)) as unknown };
  // A reviver would overflow the stack on deep JSON.
  const holders: object[] = [root];
  for (const holder of holders) {
    for (const [key, item] of Object.entries(holder) as [string, unknown][]) {
      if (item === mark) {
        const set = (value: unknown): void => void Object.defineProperty(holder, key, { value, writable: true });
        Object.defineProperty(holder, key, { get, set });
      } else if (typeof item === 'object' && item !== null) holders.push(item);
    }
  }
  return root.value;
}

function markRounded(text: string, mark: string): string {
  let isInString = false;
  return text.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    if (token === '"') isInString = !isInString;
    return !isInString && isRounded(token) ? `"${mark}"` : token;
  });
}

/** What JavaScript has written for a number reads as that number. */
function isRounded(token: string): boolean {
  if (!/^-?\d{16,}$/.test(token)) return false;
  const number = Number(token);
  return !Number.isFinite(number) || (String(number) !== token && BigInt(number) !== BigInt(token));
}

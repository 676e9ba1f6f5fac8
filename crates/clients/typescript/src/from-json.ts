/** Parses JSON without rounding its integers. */

import { randomUUID } from 'node:crypto';

/** Matches every integer beyond 2^53, and little else, so that ordinary JSON needs no second pass. */
const LONG_INTEGER = /(?:^|[:,[])\s*-?(?:9\d{15}|\d{17})/;
/** An escape, a quote or a number. A pattern for whole strings would overflow the stack on millions of escapes. */
const TOKEN = /\\.|"|-?\d[\d.eE+-]*/g;

/**
 * Reads an integer beyond 2^53 as a `bigint`. Throws `SyntaxError` if the text is not JSON.
 * @internal
 */
export function fromJson(text: string): unknown {
  const rounded: unknown = JSON.parse(text);
  if (!LONG_INTEGER.test(text)) return rounded;
  // Node.js 20 gives a reviver no source text, so each such integer is parsed as a string with a random mark.
  const mark = randomUUID();
  const marked = markIntegers(text, mark);
  return marked === text ? rounded : restoreIntegers(JSON.parse(marked), mark);
}

function markIntegers(text: string, mark: string): string {
  let isInString = false;
  return text.replace(TOKEN, (token) => {
    if (token === '"') isInString = !isInString;
    const isLarge = !isInString && /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
    return isLarge ? `"${mark}${token}"` : token;
  });
}

/** A reviver would overflow the stack on deep JSON. */
function restoreIntegers(value: unknown, mark: string): unknown {
  const root = { value };
  const holders: Record<string, unknown>[] = [root];
  for (const holder of holders) {
    for (const [key, item] of Object.entries(holder)) {
      if (typeof item === 'string' && item.startsWith(mark)) holder[key] = BigInt(item.slice(mark.length));
      else if (typeof item === 'object' && item !== null) holders.push(item as Record<string, unknown>);
    }
  }
  return root.value;
}

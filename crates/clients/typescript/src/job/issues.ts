/** Describes the arguments that a schema has rejected. */

const ISSUES_SHOWN_MAX = 10;

/** A problem that a Standard Schema reports. */
export interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/**
 * Names each top-level field, the array indexes below it, and the rejected value's type. A job's error is stored without
 * encryption, and a schema's own message can quote the value. A deeper key can be data too, as in a record.
 * @internal
 */
export function describeIssues(issues: readonly Issue[], args: unknown): string {
  const texts = issues.slice(0, ISSUES_SHOWN_MAX).map(({ path = [] }) => {
    let place = '';
    let value = args;
    for (const part of path) {
      const key = typeof part === 'object' ? part.key : part;
      if (Array.isArray(value) && typeof key === 'number') place += `[${String(key)}]`;
      else place += place ? '[...]' : String(key);
      value = (value as Record<PropertyKey, unknown> | null | undefined)?.[key];
    }
    return `${place || 'the whole value'} (${jsonTypeOf(value)})`;
  });
  return `invalid arguments: the schema rejects ${[...new Set(texts)].join(', ')}`;
}

function jsonTypeOf(value: unknown): string {
  if (value === undefined) return 'missing';
  if (value === null) return 'null';
  return Array.isArray(value) ? 'array' : typeof value;
}

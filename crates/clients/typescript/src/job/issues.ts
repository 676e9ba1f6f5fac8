/** Describes the arguments that a schema has rejected. */

const ISSUES_SHOWN_MAX = 10;

/** A problem that a Standard Schema reports. */
export interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/**
 * Names each field and its type. A schema's own message can quote the value, and a job's error is stored without
 * encryption.
 * @internal
 */
export function describeIssues(issues: readonly Issue[], args: unknown): string {
  const texts = issues.slice(0, ISSUES_SHOWN_MAX).map(({ path = [] }) => {
    const keys = Array.from(path, (part) => (typeof part === 'object' ? part.key : part));
    const value = keys.reduce<unknown>((holder, key) => (holder as Record<PropertyKey, unknown> | null)?.[key], args);
    return `${keys.map(String).join('.') || 'the whole value'} (${jsonTypeOf(value)})`;
  });
  return `invalid arguments: the schema rejects ${[...new Set(texts)].join(', ')}`;
}

function jsonTypeOf(value: unknown): string {
  if (value === undefined) return 'missing';
  if (value === null) return 'null';
  return Array.isArray(value) ? 'array' : typeof value;
}

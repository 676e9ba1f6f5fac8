/** The waits and children of a job in a test mode, which has no clock. */

import { errorOf } from '../errors.js';
import { toJson } from '../json.js';
import type { OpenWait } from '../wire.js';
import { type Entry, hasEnded } from './store.js';

/** @internal */
export function wakeNamed({ outcomes }: Entry, key: string, value: unknown): void {
  if (outcomes.has(`wake ${key}`)) throw errorOf('already_woken', 'the wait has an outcome', 409);
  outcomes.set(`wake ${key}`, toJson({ key, kind: 'wake', value }));
}

/**
 * A sleep ends at once, and so does a wait without any time.
 * @internal
 */
export function timeOut({ waits = [], outcomes }: Entry): void {
  for (const { key, kind, timeout } of waits) {
    if ((kind === 'sleep' || timeout === 0) && !outcomes.has(`${kind} ${key}`))
      outcomes.set(`${kind} ${key}`, toJson({ key, kind, timedOut: true }));
  }
}

/** @internal */
export function openWaits({ waits }: Entry): OpenWait[] | undefined {
  return waits?.map(({ key, kind = 'wake' }) => ({ key, kind, timeoutAt: null }));
}

/** @internal */
export function hasOutcome({ waits = [], outcomes, children }: Entry): boolean {
  return waits.some(({ key, kind }) =>
    kind === 'children' ? haveEnded(children.get(key) ?? []) : outcomes.has(`${kind} ${key}`),
  );
}

/** @internal */
export function haveEnded(children: readonly Entry[]): boolean {
  return children.every(({ sent }) => hasEnded(sent.state));
}

/** @internal */
export function cancelDescendants({ children }: Entry): void {
  for (const child of [...children.values()].flat()) {
    if (!hasEnded(child.sent.state)) child.sent.state = 'cancelled';
    cancelDescendants(child);
  }
}

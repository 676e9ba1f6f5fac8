/** The memos, output and events of a job in a test mode. */

import { fromJson } from '../from-json.js';
import { toJson } from '../json.js';
import type * as wire from '../wire.js';

/** @internal */
export class Events {
  readonly memos: wire.NewMemo[] = [];
  readonly output: wire.OutputEntry[] = [];
  /** The JSON text of all but the `end`. An event's id is its position, from 1. */
  readonly texts: string[] = [];
  /** The JSON text of the values that followers have, and how many of them this run has emitted. */
  readonly #shown: string[] = [];
  #confirmed = 0;
  #attempt = 0;

  add(kind: string, fields: object): void {
    this.texts.push(toJson({ id: String(this.texts.length + 1), kind, ...fields }));
  }

  /** A run that `resumes` its attempt adds only the values that followers lack. */
  start(attempt: number, resumes = false): void {
    [this.#attempt, this.#confirmed] = [attempt, 0];
    if (resumes) this.add('resume', { attempt, at: new Date().toISOString() });
    else this.#restart();
  }

  append({ memos, output }: wire.JobAppend): void {
    this.memos.push(...(memos ?? []));
    for (const entry of output ?? []) {
      this.output.push(entry);
      if (entry.reset) this.start(this.#attempt);
      else if (!entry.repeat) this.#show({ value: entry.value });
      for (const [from, to] of entry.repeat ?? [])
        for (const { value } of this.output.slice(from, to)) this.#show({ value, repeated: true });
    }
  }

  /** Takes back the values of earlier runs that this one has not emitted. */
  dropUnconfirmed(): void {
    if (this.#confirmed < this.#shown.length) this.#restart();
  }

  #restart(): void {
    this.#shown.length = this.#confirmed;
    this.add('start', { attempt: this.#attempt, at: new Date().toISOString() });
    for (const text of this.#shown) this.add('output', { value: fromJson(text), repeated: true });
  }

  #show(fields: { value: unknown; repeated?: true }): void {
    const text = toJson(fields.value ?? null);
    if (this.#shown[this.#confirmed] !== text) {
      this.dropUnconfirmed();
      this.#shown.push(text);
      this.add('output', fields);
    }
    this.#confirmed++;
  }
}

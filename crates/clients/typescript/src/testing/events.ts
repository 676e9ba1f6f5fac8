/** The memos, output and events of a job in a test mode. */

import { toJson } from '../json.js';
import type * as wire from '../wire.js';

/** @internal */
export class Events {
  readonly memos: wire.NewMemo[] = [];
  readonly output: wire.OutputEntry[] = [];
  /** The JSON text of all but the `end`. An event's id is its position, from 1. */
  readonly texts: string[] = [];

  add(kind: string, fields: object): void {
    this.texts.push(toJson({ id: String(this.texts.length + 1), kind, ...fields }));
  }

  append({ memos, output }: wire.JobAppend): void {
    this.memos.push(...(memos ?? []));
    for (const entry of output ?? []) {
      this.output.push(entry);
      if (!entry.repeat) this.add('output', { value: entry.value });
      for (const [from, to] of entry.repeat ?? [])
        for (const { value } of this.output.slice(from, to)) this.add('output', { value, repeated: true });
    }
  }
}

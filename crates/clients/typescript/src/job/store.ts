/** What a run of a job needs from the broker, or from the memory of a test's job. */

import type * as wire from '../wire.js';
import type { JobCall } from './call.js';

export type List = 'output' | 'memos';
/** Half-open ranges of places in the job's output. */
export type Spans = number[][];

export interface StoredMemo {
  readonly text: string;
  readonly output: Spans;
}

export type ChildEnd = Pick<wire.Job, 'id' | 'state' | 'result' | 'reason' | 'error'>;

export interface Store {
  readonly nextPlace: number;
  /** Whether output can be taken back. */
  readonly takesResets: boolean;
  readonly signal: AbortSignal;
  /** Throws if the job should stop. */
  check(list: List): void;
  /** Makes the run fail with this error, or with an earlier one, which it returns. */
  fail(error: unknown): Error;
  load(): Promise<Map<string, StoredMemo>>;
  /** The caller must wait for a memo, and for output that is far ahead of the broker. */
  add(list: List, text: string): Promise<void> | undefined;
  outcome(wait: wire.NewWait): Promise<Pick<wire.WaitOutcome, 'timedOut' | 'value'> | undefined>;
  /** Returns nothing until all of them have ended, and sends those that the broker lacks. */
  children(key: string, calls: readonly JobCall[]): Promise<ChildEnd[] | undefined>;
  /** Ends the attempt although its handler runs on, and returns whether it could. */
  abandon(error: Error): boolean;
  /** Waits until all is stored, and throws what replaces the run's outcome. */
  finish(): Promise<void>;
}

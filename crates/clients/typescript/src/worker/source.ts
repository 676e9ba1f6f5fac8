/** What a worker needs of a kind of queue. */

import type { Delivery } from '../message.js';
import type { NackReason, NewWait, WorkerHints } from '../wire.js';
import type { ErrorDetails } from './details.js';

export const WANT_HINTS = { 'x-laneway-want-hints': '1' };

/** What happens to the first message of a batch that was not completed. Those after it are released. */
export type Ending =
  // The worker waits for `delayMs` before the release, and the broker for `deferMs` after it.
  | { readonly action: 'release'; readonly delayMs?: number; readonly deferMs?: number; readonly interrupted?: boolean }
  | { readonly action: 'sleep'; readonly delayMs: number; readonly waits?: readonly NewWait[] }
  | {
      readonly action: 'fail';
      readonly error: string;
      readonly details?: ErrorDetails;
      readonly delayMs?: number;
      readonly reason?: NackReason;
      readonly pause?: boolean;
    }
  | { readonly action: 'deadLetter'; readonly error: string; readonly details: ErrorDetails };

/** The messages of one lane or FIFO group from one receive, or a single message of a standard queue. */
export class Batch<R> {
  readonly deliveries: Delivery<R>[];
  readonly lane: string | undefined;
  readonly receivedAt = performance.now();
  /** How many messages the handler has completed. */
  completed = 0;
  /** How many of those need no further acknowledgment. */
  confirmed = 0;
  ending: Ending | undefined;
  /** An ending whose delay the worker waits for. */
  postponed: { readonly ending: Ending; readonly until: number } | undefined;
  /** Whether a settlement is in flight or waits for a retry. */
  settling = false;
  /** Why the worker must not start another message of this batch. */
  cancelled: 'lease_lost' | 'shutdown' | undefined;
  /** Whether the broker has said that the lease has ended. */
  isLost = false;
  /** Whether it is a job that came before a handler was free for it. */
  isPrefetchedJob = false;
  /** When the handler of the current message was called. */
  startedAt = 0;
  /** The worker's ticks during that call, which leave out the time of stalls. */
  ticks = 0;
  expiresAt = 0;
  renewAt = 0;
  /** Renewals sent since the last successful one. */
  renewals = 0;
  /** The earliest time at which a job's progress or log causes a renewal. */
  progressAt = 0;

  constructor(first: Delivery<R>, lane: string | undefined) {
    this.deliveries = [first];
    this.lane = lane;
  }

  /** The message that is being handled, or is next. */
  get current(): Delivery<R> | undefined {
    return this.deliveries[this.completed];
  }
}

/** A snapshot of what the broker has yet to learn about a batch. Sending it twice does no harm. */
export interface Settlement<R> {
  readonly batch: Batch<R>;
  /** The messages `[from, to)` are completed, and the ending applies to message `to`. */
  readonly from: number;
  readonly to: number;
  readonly ending: Ending | undefined;
}

/** The broker's response for one batch: it was applied, its lease has ended, or it must be sent again. */
export type Verdict = 'ok' | 'lost' | 'retry';

export interface Receive<R> {
  readonly limit: number;
  /** How many of those are jobs without a free handler. */
  readonly prefetch?: number;
  /** Asks for at most one message of each FIFO group. */
  readonly onePerGroup: boolean;
  /** Settlements without an ending. A receive that carries any cannot wait. */
  readonly acks: readonly Settlement<R>[];
  readonly waitMs: number;
  readonly node?: number;
  readonly signal?: AbortSignal;
}

export interface Received<R> {
  readonly deliveries: Delivery<R>[];
  readonly bytes: number;
  readonly verdicts: Verdict[];
  /** Only with messages. */
  readonly hints?: WorkerHints | null;
  /** Only for a job worker: whether these jobs may wait for a handler. */
  mayPrefetchJobs?: boolean;
}

/** Each method makes one attempt, and returns one verdict for each settlement or batch. */
export interface Source<R> {
  readonly queue: string;
  readonly leaseMs: number;
  readonly receiveMax: number;
  readonly identity: Record<string, string>;
  /** Whether the broker can delay a failed message. If not, the worker holds it for the delay. */
  readonly delaysRetries: boolean;
  /** Whether messages may be leased to a lost receive, which the next receive reports. */
  readonly hasLostReceives: boolean;
  /** Whether the acks of a receive can carry results. */
  readonly takesResults?: boolean;
  /** The share of a request that settling `batch` takes, out of `REQUEST_WEIGHT_MAX`. */
  weight(batch: Batch<R>): number;
  receive(receive: Receive<R>): Promise<Received<R>>;
  /** If it makes several requests, `judge` gives the verdict for one that fails. */
  settle(settlements: readonly Settlement<R>[], judge: (error: unknown) => Verdict): Promise<Verdict[]>;
  /** The batches must come from one receive. */
  renew(batches: readonly Batch<R>[], node: number): Promise<Verdict[]>;
}

export const REQUEST_WEIGHT_MAX = 100;

/** Groups the deliveries of one receive by lane, in their order. Groups that only take turns have no order. */
export function toBatches<R>(deliveries: readonly Delivery<R>[], isOrdered: boolean): Batch<R>[] {
  const batches: Batch<R>[] = [];
  const lanes = new Map<string, Batch<R>>();
  for (const delivery of deliveries) {
    const lane = isOrdered ? delivery.lane : undefined;
    delivery.isExclusive = lane !== undefined || delivery.job?.unique === true;
    const known = lane === undefined ? undefined : lanes.get(lane);
    if (known) {
      known.deliveries.push(delivery);
      continue;
    }
    const batch = new Batch(delivery, lane);
    batches.push(batch);
    if (lane !== undefined) lanes.set(lane, batch);
  }
  return batches;
}

/** Combines the verdicts of items into those of their owners. `owners[i]` is the index of item i's owner. */
export function mergeVerdicts(
  verdicts: Verdict[],
  owners: readonly number[],
  ofItem: (index: number) => Verdict,
): Verdict[] {
  owners.forEach((owner, index) => {
    const verdict = ofItem(index);
    if (verdict !== 'ok' && verdicts[owner] !== 'retry') verdicts[owner] = verdict;
  });
  return verdicts;
}

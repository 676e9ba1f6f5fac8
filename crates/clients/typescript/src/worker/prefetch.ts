/** Decides how many messages a worker asks for, from the broker's hints and the measured time of its handler. */

import { TUNING } from './tuning.js';

/** A worker holds about as many messages as it can finish in this time. It is short, because an urgent one may arrive. */
const HORIZON_MS = 25;
/** Handlers have stalled if none finishes in this time plus twice their usual time. */
const STALL_MS = 25;
/** A prefetched job that has waited this long goes back, because it may have been cancelled. */
export const JOB_WAIT_MS_MAX = 100;
const HELD_BYTES_MAX = 64 << 20;
/** The weight of a new measurement in the moving average. */
const SMOOTHING = 0.2;

export class Prefetch {
  concurrency: number;
  /** Set if a handler gets this many messages at once. */
  readonly #batchSize: number | undefined;
  readonly #receiveMax: number;
  /** The user's setting, which overrides hints and measurements. */
  readonly #fixed: number | undefined;
  readonly #tuning: typeof TUNING;
  #mayPrefetch = false;
  #offersOnePerGroup = false;
  #handlerMs = 0;
  #samples = 0;
  /** The shortest of the recent receives that returned messages. */
  #receiveMs = Infinity;
  #messageBytes = 1;
  /** Whether a receive can return one lane only, which a single handler must work through. */
  #ordered = true;

  constructor(concurrency: number, receiveMax: number, fixed: number | undefined, batchSize?: number, tuning = TUNING) {
    this.#tuning = tuning;
    this.concurrency = concurrency;
    this.#receiveMax = receiveMax;
    this.#fixed = fixed;
    this.#batchSize = batchSize;
  }

  /** Whether messages that wait too long go back. Those that the user asked for never do. */
  get adapts(): boolean {
    return (this.#fixed ?? this.#batchSize) === undefined;
  }

  /** Whether the worker's messages may come through several long polls. */
  get isDivisible(): boolean {
    return this.concurrency > 1 && !this.#batchSize;
  }

  /** Whether it receives messages before a handler is free for them. */
  get isOn(): boolean {
    return this.#perHandler() > 1;
  }

  get stallMs(): number {
    return STALL_MS + 2 * this.#handlerMs;
  }

  /** Whether a second message of a FIFO group would be a prefetch that is not allowed, and the broker can leave it out. */
  get wantsOnePerGroup(): boolean {
    if (!this.#offersOnePerGroup || this.#batchSize || !this.#ordered) return false;
    return this.#fixed === undefined ? !this.#mayPrefetch : this.#fixed === 0;
  }

  noteHandled(ms: number): void {
    this.#handlerMs += (ms - this.#handlerMs) * (this.#samples++ === 0 ? 1 : SMOOTHING);
  }

  noteReceived(messages: number, bytes: number, ordered: boolean, mayPrefetch: boolean, onePerGroup = false): void {
    this.#offersOnePerGroup = onePerGroup;
    this.#mayPrefetch = mayPrefetch;
    this.#messageBytes = bytes / messages;
    this.#ordered = ordered;
  }

  /** A long poll or a pause says little about the next receive, so the estimate rises only slowly. */
  noteReceiveTime(ms: number): void {
    this.#receiveMs = Math.min(ms, this.#receiveMs * (1 + SMOOTHING));
  }

  /** Whether the jobs of a receive that took this long have waited too long already. */
  isLate(ms: number): boolean {
    return ms > this.#receiveMs + JOB_WAIT_MS_MAX;
  }

  /** Forgets the measurements, after they proved too optimistic. */
  reset(): void {
    this.#samples = 0;
  }

  /**
   * The size of the next receive, or 0 for none. The worker holds `messages` that are not finished, in `batches` that each
   * need a handler. `requested` has the sizes of the receives in flight. The room is divided among `parts` receives,
   * of which this is the first.
   */
  next(messages: number, batches: number, requested: readonly number[], parts = 1): number {
    const expected = requested.reduce((sum, size) => sum + size, 0);
    if (this.#batchSize) return this.#nextForBatches(this.#batchSize, messages + expected);
    // Responses can overtake each other, and a single handler should get the oldest message first.
    if (this.concurrency === 1 && !this.#ordered && requested.length > 0) return 0;
    const { heldMax, fillsIdleLane, refillShare } = this.#tuning;
    const perHandler = this.#perHandler();
    const capacity = Math.min(
      this.#fixed === undefined ? Math.min(this.concurrency * perHandler, heldMax) : this.concurrency + this.#fixed,
      Math.floor(HELD_BYTES_MAX / this.#messageBytes),
    );
    const share = (count: number): number => Math.ceil(count / parts);
    if (this.wantsOnePerGroup)
      return Math.max(0, Math.min(this.#receiveMax, share(this.concurrency - batches - expected)));
    const room = capacity - messages - expected;
    const most = Math.min(this.#receiveMax, this.#ordered ? perHandler : Infinity);
    const idle = this.concurrency - batches - (this.#ordered ? requested.length : expected);
    if (this.#staggers()) return idle > 0 && requested.length === 0 ? 1 : 0;
    // An idle handler gets work even if a slow lane has filled the capacity.
    if (idle > 0 && fillsIdleLane && this.#ordered && this.adapts) return Math.max(1, Math.min(most, capacity));
    if (idle > 0) return Math.min(most, share(Math.max(room, this.#ordered ? 1 : idle)));
    return room > 0 && room >= Math.min(most * refillShare, capacity / 2) ? Math.min(most, room) : 0;
  }

  /** How many jobs to hold beyond one for each handler, after `streak` jobs in a row that may be prefetched. */
  jobRoom(streak: number): number {
    const horizonMs = Math.min(Math.max(HORIZON_MS, 2 * this.#receiveMs), JOB_WAIT_MS_MAX);
    if (!this.adapts || this.#mayPrefetch || this.#handlerMs > horizonMs) return 0;
    const perHandler = Math.min(horizonMs / Math.max(this.#handlerMs, 0.001), this.#samples);
    const heldMax = Math.min(this.#tuning.heldMax, HELD_BYTES_MAX / this.#messageBytes);
    return Math.max(0, Math.floor(Math.min(this.concurrency * perHandler, streak / 2, heldMax - this.concurrency)));
  }

  /** Replaces `next` while there is room for jobs. Acks need a request anyway, so they refill any room. */
  nextForJobs(
    jobRoom: number,
    held: number,
    requested: readonly number[],
    hasAcks: boolean,
  ): { size: number; prefetch?: number } {
    const idle = requested.reduce((rest, size) => rest - size, this.concurrency - held);
    const size = Math.min(idle + jobRoom, this.#receiveMax);
    const isDue = idle > 0 || size >= (hasAcks ? 1 : this.#receiveMax);
    if (!isDue || (this.concurrency === 1 && requested.length > 0)) return { size: 0 };
    return { size, prefetch: size > idle ? size - Math.max(idle, 0) : undefined };
  }

  #nextForBatches(size: number, held: number): number {
    const room = this.concurrency * size + (this.#fixed ?? (this.#mayPrefetch ? size : 0)) - held;
    if (room <= 0 || held * this.#messageBytes >= HELD_BYTES_MAX) return 0;
    // A lane gives no more until its messages are settled, so a small receive would hide its backlog.
    return Math.min(this.#ordered ? size : room, this.#receiveMax);
  }

  /**
   * Handlers that start together also end together, and an urgent message then waits half a job for a free one. Receiving
   * one message at a time spreads them out, and is worth it if all handlers can still be kept busy.
   */
  #staggers(): boolean {
    if (!this.#tuning.staggers || this.#mayPrefetch || this.#ordered || this.#fixed !== undefined) return false;
    return this.concurrency * this.#receiveMs < Math.min(this.#handlerMs, HORIZON_MS);
  }

  /** The most messages to hold for one handler, with the one that it runs. */
  #perHandler(): number {
    if (this.#fixed !== undefined) return this.#fixed + 1;
    if (!this.#mayPrefetch) return 1;
    const byTime = (this.#ordered ? this.#tuning.orderedHorizonMs : HORIZON_MS) / Math.max(this.#handlerMs, 0.001);
    // A few quick messages prove little, so the estimate grows no faster than the evidence.
    return Math.max(1, Math.min(Math.floor(byTime), this.#samples));
  }
}

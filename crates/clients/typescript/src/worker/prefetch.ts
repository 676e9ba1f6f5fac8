/** Decides how many messages a worker asks for, from the measured time of its handler. */

/** A worker holds about as many messages as it can finish in this time. */
const HORIZON_MS = 1_000;
const HELD_MAX = 2_000;
const HELD_BYTES_MAX = 64 << 20;
/** The weight of a new measurement in the moving average. */
const SMOOTHING = 0.2;

export class Prefetch {
  readonly #concurrency: number;
  readonly #receiveMax: number;
  #handlerMs = 0;
  #samples = 0;
  #messageBytes = 1;
  /** Whether a receive can return one lane only, which a single handler must work through. */
  #ordered = true;

  constructor(concurrency: number, receiveMax: number) {
    this.#concurrency = concurrency;
    this.#receiveMax = receiveMax;
  }

  noteHandled(ms: number): void {
    this.#handlerMs += (ms - this.#handlerMs) * (this.#samples++ === 0 ? 1 : SMOOTHING);
  }

  noteReceived(messages: number, bytes: number, ordered: boolean): void {
    this.#messageBytes = bytes / messages;
    this.#ordered = ordered;
  }

  /** Forgets the measurements, after they proved too optimistic. */
  reset(): void {
    this.#samples = 0;
  }

  /**
   * The size of the next receive, or 0 for none. The worker holds `messages` that are not finished, in `batches` that each
   * need a handler. `requested` has the sizes of the receives in flight.
   */
  next(messages: number, batches: number, requested: readonly number[]): number {
    // A few quick messages prove little, so the estimate grows no faster than the evidence.
    const perHandler = Math.max(1, Math.min(Math.floor(HORIZON_MS / Math.max(this.#handlerMs, 0.001)), this.#samples));
    const capacity = Math.min(
      this.#concurrency * perHandler,
      HELD_MAX,
      Math.floor(HELD_BYTES_MAX / this.#messageBytes),
    );
    const expected = requested.reduce((sum, size) => sum + size, 0);
    const room = capacity - messages - expected;
    const most = Math.min(this.#receiveMax, this.#ordered ? perHandler : Infinity);
    const idle = this.#concurrency - batches - (this.#ordered ? requested.length : expected);
    // An idle handler gets work even if a slow lane has filled the capacity.
    if (idle > 0) return Math.min(most, Math.max(room, this.#ordered ? 1 : idle));
    return room > 0 && room >= Math.min(most, capacity / 2) ? Math.min(most, room) : 0;
  }
}

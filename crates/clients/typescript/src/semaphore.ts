import { inNextTurn } from './clock.js';

/** Limits the connections of one kind of request. It hands out permits in the order in which they were asked for. */
export class Semaphore {
  #free: number;
  readonly #waiting = new Set<() => void>();

  constructor(permits: number) {
    this.#free = permits;
  }

  /** Returns false if no permit came in time. */
  acquire(timeoutMs: number): Promise<boolean> {
    if (this.#free > 0) {
      this.#free--;
      return Promise.resolve(true);
    }
    return new Promise((resolve) => {
      const end = (isGranted: boolean): void => {
        clearTimeout(timer);
        this.#waiting.delete(grant);
        resolve(isGranted);
      };
      const grant = (): void => end(true);
      const timer = setTimeout(end, Math.max(0, timeoutMs), false);
      this.#waiting.add(grant);
    });
  }

  /** It takes effect in the next turn of the event loop, because undici reuses a connection no sooner. */
  release(): void {
    inNextTurn(() => {
      const [grant] = this.#waiting;
      if (grant) grant();
      else this.#free++;
    });
  }
}

/**
 * Decides whether a worker that must not prefetch asks for several FIFO groups in one receive. The broker fills a receive
 * from one group first, so this works only while groups have one ready message each.
 */

import { AuthError } from '../errors.js';
import type { Transport } from '../transport.js';

const CHECK_INTERVAL_MS = 10_000;
const CHECK_TIMEOUT_MS = 1_000;

export class GroupFill {
  readonly #transport: Transport;
  readonly #queue: string;
  #isAllowed = false;
  #checkAt = 0;
  #checking: Promise<void> | undefined;

  constructor(transport: Transport, queue: string) {
    this.#transport = transport;
    this.#queue = queue;
  }

  /** Whether `confirm` may return true. */
  get isPossible(): boolean {
    return this.#isAllowed || performance.now() >= this.#checkAt;
  }

  /** Reads the queue's settings if a check is due. */
  async confirm(): Promise<boolean> {
    if (performance.now() >= this.#checkAt) await (this.#checking ??= this.#check());
    return this.#isAllowed;
  }

  /** Makes the worker ask for one message at a time until the next check. */
  pause(): void {
    this.#isAllowed = false;
    this.#checkAt = performance.now() + CHECK_INTERVAL_MS;
  }

  /** A queue with limits is left out, because a message that goes back has used up a part of its rate. */
  async #check(): Promise<void> {
    try {
      const request = { parameter: this.#queue, signal: AbortSignal.timeout(CHECK_TIMEOUT_MS) };
      const { limits } = await this.#transport.request('GET /v1/queues/{id}', request);
      this.pause();
      this.#isAllowed = !limits;
    } catch (error) {
      this.pause();
      // A worker's key may lack the permission to read settings. The receive reports any other failure.
      if (error instanceof AuthError) this.#checkAt = Infinity;
    }
    this.#checking = undefined;
  }
}

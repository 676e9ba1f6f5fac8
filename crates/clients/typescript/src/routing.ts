/** Finds the node that leads a lane's partition. This is only a hint, because every node forwards requests. */

import { type IHasher, createXXHash3 } from 'hash-wasm';

import type { Transport } from './transport.js';
import type { Routing } from './wire.js';

const REFRESH_MS = 10_000;
const REFRESH_AFTER_FAILURE_MS = 1_000;

export type QueueKind = 'lane' | 'message';

export class Router {
  readonly #transport: Transport;
  readonly #query: { queue: string; kind: QueueKind };
  /** From a node's id to the index of its URL. */
  readonly #urls = new Map<number, number>();
  #table: { routing: Routing; seed: Buffer; hasher: IHasher } | undefined;
  #hasher: Promise<IHasher> | undefined;
  #refreshedAt = -Infinity;
  #failed = false;

  constructor(transport: Transport, kind: QueueKind, queue: string) {
    this.#transport = transport;
    this.#query = { queue, kind };
  }

  /** Returns the index of the leader's URL, if it is known. It never waits for a refresh. */
  leaderOf(lane: string): number | undefined {
    if (this.#transport.nodeCount === 1) return undefined;
    this.#refreshIfStale();
    if (!this.#table) return undefined;
    const { routing, seed, hasher } = this.#table;
    const slot = routing.queue?.slot ?? slotOf(hasher, seed, lane);
    const leader = routing.leaders[routing.slots[slot] ?? -1];
    return this.#urls.get(leader ?? -1);
  }

  /** Brings the next refresh forward. */
  noteFailure(): void {
    this.#failed = true;
  }

  #refreshIfStale(): void {
    const now = performance.now();
    if (now - this.#refreshedAt < (this.#failed ? REFRESH_AFTER_FAILURE_MS : REFRESH_MS)) return;
    this.#refreshedAt = now;
    this.#failed = false;
    for (let node = 0; node < this.#transport.nodeCount; node++) {
      // Sends work without routing, and report a node's failure themselves.
      if (this.#transport.isUp(node)) this.#ask(node).catch(() => undefined);
    }
  }

  async #ask(node: number): Promise<void> {
    const routing = await this.#transport.request('GET /v1/routing', { query: this.#query, node });
    const hasher = await (this.#hasher ??= createXXHash3());
    this.#urls.set(routing.node, node);
    // A lane queue does not exist before its first send.
    if (!routing.queue) return this.noteFailure();
    // An isolated node knows no leaders, and must not replace what the others reported.
    if (routing.leaders.some((leader) => leader !== null)) {
      this.#table = { routing, seed: Buffer.from(routing.queue.seed, 'hex'), hasher };
    }
  }
}

/** The slot is the hash modulo 1,024, which is its last ten bits. */
function slotOf(hasher: IHasher, seed: Buffer, lane: string): number {
  return parseInt(hasher.init().update(seed).update(lane).digest('hex').slice(-3), 16) % 1024;
}

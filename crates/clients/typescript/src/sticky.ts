/**
 * Sticky sends. Each response gives a prefix for the next idempotency key, which names a slot that the node leads. A retry
 * has the same key, so it reaches the same slot through any node.
 */

const PREFIX_MS = 10_000;
/** A prefix in use ends this soon unless a response renews it, so that new sends leave a silent partition. */
const USED_PREFIX_MS = 100;
/** The sends move on to the next node after so many messages, so that one producer loads all nodes. */
const MESSAGES_PER_NODE = 1_000;

/** For one queue. A node is named by the index of its URL. */
export class Sticky {
  /** The node for messages without an order. By default, the node in use. */
  node: number | undefined;
  readonly #nodeCount: number;
  readonly #prefixes = new Map<number, { prefix: string; expiresAt: number }>();
  #messages = 0;

  constructor(nodeCount: number) {
    this.#nodeCount = nodeCount;
  }

  keyPrefix(node: number): string {
    const known = this.#prefixes.get(node);
    const now = performance.now();
    if (!known || now >= known.expiresAt) return '';
    known.expiresAt = Math.min(known.expiresAt, now + USED_PREFIX_MS);
    return known.prefix;
  }

  noteResponse(node: number, prefix: string, messages: number): void {
    this.#prefixes.set(node, { prefix, expiresAt: performance.now() + PREFIX_MS });
    this.#messages += messages;
    if (this.#messages < MESSAGES_PER_NODE) return;
    this.#messages = 0;
    this.node = ((this.node ?? node) + 1) % this.#nodeCount;
  }

  noteFailure(): void {
    this.node = undefined;
    this.#prefixes.clear();
  }
}

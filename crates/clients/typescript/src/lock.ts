/** Locks and semaphores with fencing tokens. */

import { randomUUID } from 'node:crypto';

import { LockLostError, checkInteger, checkOptions } from './errors.js';
import { toSeconds } from './queue.js';
import type { Transport } from './transport.js';
import type { KvOperation, LockOperation, LockResult } from './wire.js';

interface Acquire {
  name: string;
  owner: string;
  ttlSeconds: number;
}

/** A lock, or a semaphore of `limit` permits. */
export class Lock {
  readonly name: string;
  readonly #transport: Transport;
  readonly #limit: number;

  /** @internal */
  constructor(transport: Transport, name: string, options: { limit?: number }) {
    checkOptions('lock', options, ['limit']);
    this.#transport = transport;
    this.name = name;
    this.#limit = options.limit ?? 1;
  }

  /** Returns nothing if all permits are taken. Calls with one `owner` share a permit. */
  async acquire(options: { ttlMs: number; owner?: string }): Promise<Permit | undefined> {
    checkOptions('acquire', options, ['ttlMs', 'owner']);
    const ttlSeconds = toSeconds('ttlMs', checkInteger('ttlMs', options.ttlMs, 1, Number.MAX_SAFE_INTEGER)) as number;
    // The owner lets a retry find the permit that its first attempt took.
    const request = { name: this.name, owner: options.owner || randomUUID(), ttlSeconds };
    const startedAt = performance.now();
    const result = await operate(this.#transport, { op: 'acquire', limit: this.#limit, ...request });
    return result.acquired ? new Permit(this.#transport, request, result, startedAt) : undefined;
  }
}

export class Permit {
  readonly owner: string;
  readonly #transport: Transport;
  readonly #request: Acquire & { slot: number };
  readonly #guard: KvOperation;
  #token: number;
  #renewedAt: number;
  #isOver = false;

  /** @internal */
  constructor(transport: Transport, request: Acquire, { slot, token, guard }: LockResult, startedAt: number) {
    this.owner = request.owner;
    this.#transport = transport;
    this.#request = { ...request, slot: slot ?? 0 };
    this.#guard = guard as KvOperation;
    this.#token = token as number;
    this.#renewedAt = startedAt;
  }

  /** The fencing token. It rises with every acquire and renewal of the lock. */
  get token(): number {
    return this.#token;
  }

  /** False once the permit is released or known to be lost, or its time has run out. */
  get held(): boolean {
    return !this.#isOver && performance.now() < this.#renewedAt + this.#request.ttlSeconds * 1000;
  }

  /** Starts the permit's time again, and raises its token. It throws `LockLostError` if it is too late. */
  async renew(): Promise<void> {
    const startedAt = performance.now();
    if (this.#isOver || !(await this.#extend())) throw this.#lose();
    this.#renewedAt = startedAt;
  }

  /** Returns false if the permit was no longer held. */
  async release(): Promise<boolean> {
    if (this.#isOver) return false;
    const [wasHeld, { name, slot }] = [this.held, this.#request];
    this.#isOver = true;
    return this.#transport.retry({ repeatable: false }, async (node, mayHaveReleased) => {
      do {
        const body = { operations: [{ op: 'release', name, slot, token: this.#token }] };
        if ((await this.#transport.attempt('POST /api/v1/locks', { body, node })).results[0]?.released) return true;
        // A renewal whose response never came has changed the token. Renewing again tells the new one.
      } while (await this.#extend());
      return mayHaveReleased && wasHeld;
    });
  }

  /** @internal */
  get guard(): KvOperation {
    return { ...this.#guard, expect: this.#token };
  }

  /**
   * Takes the row that a failed guard found. It throws unless that comes from a renewal of this permit.
   * @internal
   */
  refresh(value: unknown, version: number): void {
    if (this.#isOver || (value as { owner?: string } | null)?.owner !== this.owner) throw this.#lose();
    this.#token = Math.max(this.#token, version);
  }

  async #extend(): Promise<boolean> {
    const { renewed, token } = await operate(this.#transport, { op: 'renew', token: this.#token, ...this.#request });
    this.#token = Math.max(this.#token, token ?? 0);
    return renewed === true;
  }

  #lose(): LockLostError {
    this.#isOver = true;
    return new LockLostError(`the lock ${JSON.stringify(this.#request.name)} is no longer held`, { code: 'lock_lost' });
  }
}

async function operate(transport: Transport, operation: LockOperation): Promise<LockResult> {
  return (await transport.call('POST /api/v1/locks', { body: { operations: [operation] } })).results[0] as LockResult;
}

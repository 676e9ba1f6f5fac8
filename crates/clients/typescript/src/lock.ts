/** Locks and semaphores with fencing tokens. */

import { randomUUID } from 'node:crypto';

import { sleep } from './clock.js';
import { LanewayError, LockLostError, OutcomeUnknownError, checkInteger, checkOptions } from './errors.js';
import { toSeconds } from './queue.js';
import { type Transport, backoffMs } from './transport.js';
import type { KvOperation, LockOperation, LockResult } from './wire.js';

const POLL_MS_MAX = 1_000;
/** The longest delay that a timer of Node.js takes. */
const TIMER_MS_MAX = 2 ** 31 - 1;

export interface HoldOptions {
  /** How long the permit of a process that has died stays taken. The default is 30,000. */
  ttlMs?: number;
  /** The longest wait for a permit, after which the error has the code `lock_timeout`. By default there is no limit. */
  timeoutMs?: number;
}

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

  /** Waits for a permit, renews it while `work` runs, and releases it. It throws `LockLostError` if it did not last. */
  async hold<T>(work: (permit: Permit) => T | Promise<T>, options: HoldOptions = {}): Promise<T> {
    checkOptions('hold', options, ['ttlMs', 'timeoutMs']);
    const { ttlMs = 30_000, timeoutMs = Number.MAX_SAFE_INTEGER } = options;
    const permit = await this.#wait(ttlMs, checkInteger('timeoutMs', timeoutMs, 0, Number.MAX_SAFE_INTEGER));
    permit.keepRenewing();
    let result: T;
    try {
      result = await work(permit);
    } catch (error) {
      // The work's error matters more, and the permit expires by itself.
      await permit.release().catch(() => undefined);
      throw error;
    }
    await permit.finish();
    return result;
  }

  async #wait(ttlMs: number, timeoutMs: number): Promise<Permit> {
    const deadline = performance.now() + timeoutMs;
    for (let failures = 0; ; failures++) {
      const permit = await this.acquire({ ttlMs });
      if (permit) return permit;
      const leftMs = deadline - performance.now();
      if (leftMs <= 0) {
        const text = `the lock ${JSON.stringify(this.name)} is still taken`;
        throw new LanewayError(text, { code: 'lock_timeout', retryable: true });
      }
      await sleep(Math.min(backoffMs(failures), POLL_MS_MAX, leftMs));
    }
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
  #isReleased = false;
  #hasReleaseFailed = false;
  /** A release with an unknown outcome was sent while the permit was held. */
  #mayBeReleased = false;
  #renewal: NodeJS.Timeout | undefined;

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
    return !this.#isOver && this.#isInTime;
  }

  get #isInTime(): boolean {
    return performance.now() < this.#renewedAt + this.#request.ttlSeconds * 1000;
  }

  /** Starts the permit's time again, and raises its token. It throws `LockLostError` if it is too late. */
  async renew(): Promise<void> {
    const startedAt = performance.now();
    if (this.#isOver || !(await this.#extend())) throw this.#lose();
    this.#renewedAt = startedAt;
  }

  /** Returns false if the permit was no longer held. If it throws, it can be called again. */
  async release(): Promise<boolean> {
    clearTimeout(this.#renewal);
    if (this.#isOver && !this.#hasReleaseFailed) return false;
    const [isInTime, { name, slot }] = [this.#isInTime, this.#request];
    this.#isOver = true;
    this.#hasReleaseFailed = false;
    try {
      this.#isReleased = await this.#transport.retry({ repeatable: true }, async (node, outcomeUnknown) => {
        do {
          const body = { operations: [{ op: 'release', name, slot, token: this.#token }] };
          if ((await this.#transport.attempt('POST /api/v1/locks', { body, node })).results[0]?.released) return true;
          // A renewal whose response never came has changed the token. Renewing again tells the new one.
        } while (await this.#extend());
        return this.#mayBeReleased || (outcomeUnknown && isInTime);
      });
      return this.#isReleased;
    } catch (error) {
      this.#hasReleaseFailed = true;
      this.#mayBeReleased ||= error instanceof OutcomeUnknownError && isInTime;
      throw error;
    }
  }

  /** @internal */
  keepRenewing(): void {
    if (this.#isOver) return;
    // `held` and `finish` report a loss.
    const next = (): void => this.keepRenewing();
    const delayMs = Math.min((this.#request.ttlSeconds * 1000) / 3, TIMER_MS_MAX);
    this.#renewal = setTimeout(() => void this.renew().then(next, next), delayMs).unref();
  }

  /** @internal */
  async finish(): Promise<void> {
    if (!this.#isReleased && !(await this.release())) throw this.#lose();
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
  // A renewal that waited behind other calls could lose the lock.
  const request = { body: { operations: [operation] }, isUnlimited: operation.op === 'renew' };
  return (await transport.call('POST /api/v1/locks', request)).results[0] as LockResult;
}

/** One run of a job: its keys, its calls in flight, and the outcome that its handler cannot change. */

import { AsyncLocalStorage } from 'node:async_hooks';

import { nextTurn } from '../clock.js';
import { watchRejections } from '../command/rejections.js';
import { DeadLetter, LanewayError, Suspended, invalid } from '../errors.js';
import type { NewWait } from '../wire.js';
import type { Spans, Store } from './store.js';

/** The broker's limits. */
export const KEYS_MAX = 10_000;
const KEY_BYTES_MAX = 256;
/** How long a run that fails or waits gives a call in flight that has no longer timeout of its own. */
const DRAIN_MS = 300_000;
/** How long a suspended handler has to end. One that tries its wait again and again never would. */
const UNWIND_MS = 5_000;

/** The calls around the running code. In a test mode, a job can run inside another's call. */
const enclosing = new AsyncLocalStorage<readonly Call[]>();

/**
 * A call of `memo`, `waitFor`, `sleep` or `children`.
 * @internal
 */
export class Call {
  /** Its key, and those of the calls inside it. */
  readonly keys: string[] = [];
  /** The places of what it has emitted. */
  spans: Spans = [];
  /** Once it has failed, the code that runs on inside it has no effect. */
  failed: { readonly error: unknown } | undefined;
  /** Whether it has met a wait without an outcome, and so cannot end in this run. */
  isBlocked = false;
  /** Stops waiting for its function. */
  abandon: ((error: unknown) => void) | undefined;
  onIdle!: () => void;
  readonly idle = new Promise<void>((resolve) => (this.onIdle = resolve));

  constructor(
    readonly run: Run,
    readonly outer: readonly Call[],
    readonly timeoutMs: number | undefined,
  ) {}

  enter<T>(code: () => T): T {
    return enclosing.run([...(enclosing.getStore() ?? []), this], code);
  }
}

/** @internal */
export class Run {
  readonly store: Store;
  /** Comes before the last output is stored, if the job has succeeded. */
  onSuccess: (() => void) | undefined;
  readonly #used = new Set<string>();
  readonly #inFlight = new Set<Call>();
  readonly #waits = new Map<string, NewWait>();
  /** The waits without an outcome share this promise, which only rejects. */
  #suspension: Promise<never> | undefined;
  #raise: ((suspended: Suspended) => void) | undefined;
  #suspended: Suspended | undefined;
  /** With 0, only the outcome of a wait ends the sleep. */
  #delayMs = 0;
  #fatal: DeadLetter | undefined;
  #unwindTimer: NodeJS.Timeout | undefined;
  #ending: Promise<void> | undefined;
  #isAbandoned = false;

  constructor(store: Store) {
    this.store = store;
  }

  /** The memo calls around the running code, or nothing if that code must have no effect. */
  scope(): readonly Call[] | undefined {
    const outer = this.#outer();
    return this.#suspended || outer.some(({ failed }) => failed) ? undefined : outer;
  }

  async call<T>(key: string, timeoutMs: number | undefined, work: (call: Call) => Promise<T>): Promise<T> {
    checkKey(key);
    const call = new Call(this, this.#outer(), timeoutMs);
    const refused = this.#refuse(call);
    if (refused) return refused;
    this.store.check('memos');
    const name = JSON.stringify(key);
    if (this.#used.has(key)) {
      const cure = 'give each call its own key, or a memo that may hang a timeoutMs';
      throw invalid(`this run has already used the key ${name}; ${cure}`);
    }
    if (this.#used.size >= KEYS_MAX) throw this.failBeyondLimit(key);
    this.#used.add(key);
    for (const { keys } of [...call.outer, call]) keys.push(key);
    this.#inFlight.add(call);
    try {
      return await work(call);
    } finally {
      this.#leave(call);
    }
  }

  /** Lets the handler try a failed call again, once the calls inside it are stored. */
  async free(call: Call, error: unknown): Promise<void> {
    const isInside = ({ outer }: Call): boolean => outer.includes(call);
    // After a timeout, they have had their time.
    if (call.failed) this.#abandon(isInside, error);
    await this.#drain(isInside, () => error);
    call.failed = { error };
    for (const key of call.keys) this.#used.delete(key);
  }

  /** Rejects once no call is in flight, so that the handler's other branches get as far as they can. */
  suspend(call: Call, wait?: NewWait): Promise<never> {
    if (wait) this.#waits.set(wait.key, wait);
    for (const each of [...call.outer, call]) {
      each.isBlocked = true;
      this.#leave(each);
    }
    if (this.#suspension) return this.#suspension;
    this.#suspension = new Promise((_, reject) => (this.#raise = reject));
    void this.#suspendWhenQuiet();
    return this.#suspension;
  }

  /** Suspends the run for a time, after which it makes the call again. */
  retryLater(call: Call, delayMs: number): Promise<never> {
    this.#delayMs = delayMs;
    return this.suspend(call);
  }

  /** Makes the job a dead letter, whatever its handler does with the error. */
  fail(text: string): DeadLetter {
    return (this.#fatal ??= new DeadLetter(text));
  }

  failBeyondLimit(key: string): DeadLetter {
    return this.fail(`the key ${JSON.stringify(key)} is beyond the limit of ${KEYS_MAX} for a job`);
  }

  /** Throws what replaces the outcome of the handler. */
  checkOutcome(hasReturned: boolean): void {
    if (this.#fatal) throw this.#fatal;
    if (this.#suspended ?? (hasReturned && this.#suspension)) throw this.#suspendNow();
  }

  /** Stores the calls in flight, unless the job has succeeded, and then the output. */
  finish(hasReturned: boolean): Promise<void> {
    return (this.#ending ??= this.#end(hasReturned));
  }

  async #end(hasReturned: boolean): Promise<void> {
    const hasSucceeded = hasReturned && !this.#suspension && !this.#fatal;
    clearTimeout(this.#unwindTimer);
    try {
      if (hasSucceeded) this.onSuccess?.();
      else await this.#drain(() => true, runEnded);
      await this.store.finish();
      this.checkOutcome(hasReturned);
    } finally {
      // The branches that still wait run their `finally` blocks.
      if (this.#suspension) this.#suspendNow();
    }
  }

  #outer(): Call[] {
    return (enclosing.getStore() ?? []).filter(({ run }) => run === this);
  }

  #refuse({ outer }: Call): Promise<never> | undefined {
    if (this.#isAbandoned) return new Promise(() => undefined);
    const isInFlight = outer.some((call) => this.#inFlight.has(call));
    const error =
      this.#fatal ??
      this.#suspended ??
      outer.find(({ failed }) => failed)?.failed?.error ??
      (this.#ending && !isInFlight ? runEnded() : undefined);
    // A loop that tries again must not block the event loop.
    return error === undefined ? undefined : nextTurn().then(() => Promise.reject(error as Error));
  }

  #leave(call: Call): void {
    this.#inFlight.delete(call);
    call.onIdle();
  }

  async #suspendWhenQuiet(): Promise<void> {
    do {
      await this.#drain(
        () => true,
        () => this.#suspendNow(),
      );
      await nextTurn();
    } while (this.#inFlight.size > 0);
    if (this.#ending) return;
    this.#suspendNow();
    const abandon = (error: Error): void => void (this.#isAbandoned = this.store.abandon(error));
    this.#unwindTimer = setTimeout(() => void this.finish(false).catch(abandon), UNWIND_MS).unref();
  }

  #suspendNow(): Suspended {
    // It can reach promises that the handler has not awaited yet.
    watchRejections();
    this.#suspended ??= new Suspended([...this.#waits.values()], this.#delayMs);
    this.#raise?.(this.#suspended);
    return this.#suspended;
  }

  /** Waits for calls in flight, and abandons them at the bound or a cancel. */
  async #drain(isWanted: (call: Call) => boolean, reason: () => unknown): Promise<void> {
    for (let calls; (calls = [...this.#inFlight].filter(isWanted)).length > 0;) {
      const { signal } = this.store;
      const abandon = (): void => this.#abandon(isWanted, reason());
      const timer = setTimeout(abandon, Math.max(DRAIN_MS, ...calls.map(({ timeoutMs }) => timeoutMs ?? 0)));
      signal.addEventListener('abort', abandon);
      if (signal.aborted) abandon();
      await Promise.all(calls.map(({ idle }) => idle));
      signal.removeEventListener('abort', abandon);
      clearTimeout(timer);
    }
  }

  #abandon(isWanted: (call: Call) => boolean, error: unknown): void {
    for (const call of this.#inFlight) if (isWanted(call)) call.abandon?.(error);
  }
}

/** @internal */
export function runEnded(): LanewayError {
  return new LanewayError("the job's handler has returned, so it can store no more", { code: 'run_ended' });
}

/** Half a surrogate pair would fail the request that this job shares with others. */
function checkKey(key: string): void {
  if (typeof key !== 'string' || !key || Buffer.byteLength(key) > KEY_BYTES_MAX || /\p{Surrogate}/u.test(key))
    throw invalid(`the key of a memo or a wait must be valid Unicode of 1 to ${KEY_BYTES_MAX} bytes`);
}

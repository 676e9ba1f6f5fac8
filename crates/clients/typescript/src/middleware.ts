/** Runs an application's code around every handler and send of a client. */

import { invalid } from './errors.js';
import { fromJson } from './from-json.js';
import type { Job } from './job/context.js';
import type { Message } from './message.js';
import type { Transport } from './transport.js';

interface Described {
  /** The name of the queue or topic. */
  readonly queue: string;
  /** The job's name. A plain message has none. */
  readonly name: string | undefined;
  /** The payload, or the job's arguments, as JSON carries them. */
  readonly data: unknown;
  readonly attributes: Readonly<Record<string, string>>;
}

/** An attempt of a job, a call of a plain handler, or a send, whose `attributes` a middleware may change. */
export type Operation =
  | (Described & { readonly kind: 'job'; readonly job: Job })
  | (Omit<Described, 'attributes'> & { readonly kind: 'send'; readonly attributes: Record<string, string> })
  | (Described & { readonly kind: 'message'; readonly message: Message });

/**
 * `next` runs the handler or the send, and has its result or error. If the middleware skips a handler or catches its
 * error, the message is acknowledged. Doing that to a send is an error.
 */
export type Middleware = (operation: Operation, next: () => Promise<unknown>) => unknown;

/** @internal */
export interface Sender {
  readonly transport: Transport;
  readonly middleware: readonly Middleware[];
}

/** @internal */
export interface Outbound {
  readonly queue: string;
  readonly body: string;
  readonly attributes: Record<string, string> | undefined;
}

/** What `next` returns. It knows whether the middleware has waited for it. */
class Next extends Promise<unknown> {
  isAwaited = false;
  isSettled = false;

  static override get [Symbol.species](): PromiseConstructor {
    return Promise;
  }

  static of(inner: Promise<unknown>): Next {
    const next = new Next((resolve) => resolve(inner));
    const settle = (): boolean => (next.isSettled = true);
    void next.then(settle, settle);
    next.isAwaited = false;
    return next;
  }

  override then<A = unknown, B = never>(
    onValue?: ((value: unknown) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.isAwaited = true;
    return super.then(onValue, onError);
  }
}

/**
 * Returns the result of `last`, unless a middleware has skipped it or caught its error.
 * @internal
 */
export async function around<T>(
  chain: readonly Middleware[],
  operation: Operation,
  last: () => T | Promise<T>,
): Promise<{ value: T } | undefined> {
  let result: { value: T } | undefined;
  const step = async (index: number): Promise<unknown> => {
    const middleware = chain[index];
    if (!middleware) return (result = { value: await last() }).value;
    const calls: Next[] = [];
    let hasReturned = false;
    await middleware(operation, () => {
      if (hasReturned) throw invalid('a middleware must call next() before it returns');
      const call = Next.of(step(index + 1));
      calls.push(call);
      return call;
    });
    hasReturned = true;
    // A forgotten `await` must not acknowledge a message whose handler still runs or has failed.
    for (const call of calls) if (!call.isAwaited || !call.isSettled) await call;
    return result?.value;
  };
  await step(0);
  return result;
}

/**
 * Calls `send` with the attributes that the middleware has left. It does so at once unless a middleware waits first.
 * @internal
 */
export function aroundSend<T>(
  { middleware }: Sender,
  message: Outbound,
  send: (attributes: Outbound['attributes']) => T | Promise<T>,
): T | Promise<T> {
  if (middleware.length === 0) return send(message.attributes);
  const attributes = { ...message.attributes };
  const operation: Operation = {
    kind: 'send',
    queue: message.queue,
    name: attributes.job,
    get data() {
      return fromJson(message.body);
    },
    attributes,
  };
  const last = (): T | Promise<T> => send(Object.keys(attributes).length > 0 ? attributes : undefined);
  return around(middleware, operation, last).then((sent) => {
    if (!sent) throw invalid('a middleware returned although its send was not made; it must throw instead');
    return sent.value;
  });
}

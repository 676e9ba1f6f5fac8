/** When a call of a handler is over. */

import { LanewayError, invalid } from '../errors.js';
import type { Delivery } from '../message.js';

/** A handler has this long to react to its timeout before the worker warns of it. */
const RUNS_ON_MS = 1_000;

export interface Timeout {
  readonly ms: number;
  /** With `wait`, the call lasts until a cancelled handler ends, which may be never. */
  readonly onTimeout: 'retry' | 'wait' | undefined;
  readonly warn: (text: string) => void;
}

export function checkOnTimeout(value: unknown, name = 'onTimeout'): 'retry' | 'wait' | undefined {
  if (value === undefined || value === 'retry' || value === 'wait') return value;
  throw invalid(`${name} must be 'retry' or 'wait'`);
}

export function withTimeout<T>(
  result: T,
  deliveries: readonly Delivery<unknown>[],
  timeout: Timeout,
): Promise<Awaited<T>> {
  const { ms, onTimeout, warn } = timeout;
  return new Promise((resolve, reject) => {
    let error: Error | undefined;
    let timer = setTimeout(() => {
      if (deliveries.some((delivery) => delivery.transaction || delivery.isStarting)) return;
      error = new LanewayError(`the handler timed out after ${ms} ms`, { code: 'handler_timeout' });
      const waits = onTimeout ? onTimeout === 'wait' : deliveries.some(({ isExclusive }) => isExclusive);
      if (!waits) reject(error);
      for (const delivery of deliveries) delivery.cancel(error);
      const first = deliveries[0] as Delivery<unknown>;
      first.hasTimedOut = deliveries.length === 1;
      const { queue, id, job } = first;
      const effect = waits
        ? 'its retry waits for it'
        : "a retry may run beside it; set onTimeout to 'wait' to prevent that";
      const text = `queue ${JSON.stringify(queue)}: the handler of ${job?.id ?? id} runs on after its timeout, and ${effect}`;
      timer = setTimeout(warn, RUNS_ON_MS, text).unref();
    }, ms).unref();
    for (const delivery of deliveries) delivery.timeout = timer;
    const end = (): void => {
      clearTimeout(timer);
      if (error) reject(error);
    };
    Promise.resolve(result).finally(end).then(resolve, reject);
  });
}

/** If the handler did not wait for its commit, an ack could overtake it and roll back its sends. */
export async function awaitCommit<R>(delivery: Delivery<R>): Promise<void> {
  if (delivery.commit === 'missing') throw new Error('the handler returned without committing its transaction');
  if (delivery.transaction === 'committing') await delivery.commit;
}

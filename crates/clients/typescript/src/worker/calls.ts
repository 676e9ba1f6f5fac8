/** When a call of a handler is over. */

import { LanewayError } from '../errors.js';
import type { Delivery } from '../message.js';

/** It does not wait for a handler that ignores its signal, which may never end. */
export function withTimeout<R>(result: unknown, deliveries: readonly Delivery<R>[], ms: number): Promise<unknown> {
  let timer: NodeJS.Timeout;
  const timeout = new Promise((_, reject) => {
    timer = setTimeout(() => {
      if (deliveries.some((delivery) => delivery.transaction || delivery.isConfirming)) return;
      const error = new LanewayError(`the handler timed out after ${ms} ms`, { code: 'handler_timeout' });
      reject(error);
      for (const delivery of deliveries) delivery.cancel(error);
    }, ms).unref();
    for (const delivery of deliveries) delivery.timeout = timer;
  });
  return Promise.race([timeout, result]).finally(() => clearTimeout(timer));
}

/** If the handler did not wait for its commit, an ack could overtake it and roll back its sends. */
export async function awaitCommit<R>(delivery: Delivery<R>): Promise<void> {
  if (delivery.commit === 'missing') throw new Error('the handler returned without committing its transaction');
  if (delivery.transaction === 'committing') await delivery.commit;
}

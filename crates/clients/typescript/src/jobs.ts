/** Due times and limits. */

import { types } from 'node:util';

import { checkInteger, checkOptions, invalid } from './errors.js';
import { toSeconds } from './queue.js';
import type * as wire from './wire.js';

/** For a period this long, a rate is often meant as a quota, which even pacing is not. */
const LONG_PERIOD_SECONDS = 3_600;

/** It takes one of the two. */
export interface Due {
  /** The time until the message is delivered, up to 366 days. */
  delayMs?: number;
  /** When the message is delivered. A past time means now. */
  deliverAt?: Date;
}

/** At most `count` deliveries in any `perSeconds`, evenly paced. */
export interface Rate {
  count: number;
  perSeconds: number;
  /** Lets this many, up to `count`, come at once after a lull, on top of the rate. A period of an hour or more warns without it. */
  burst?: number;
}

export interface KeyLimits {
  rate?: Rate;
  maxInFlight?: number;
}

/** Limits on a queue's deliveries, for the whole cluster. */
export interface Limits extends KeyLimits {
  /** Limits for each `group`. */
  perKey?: KeyLimits;
}

/** @internal */
export function encodeDue({ delayMs, deliverAt }: Due): wire.RescheduleRequest {
  if (deliverAt !== undefined && (!types.isDate(deliverAt) || Number.isNaN(deliverAt.getTime())))
    throw invalid('deliverAt must be a valid Date');
  return { delay: toSeconds('delayMs', delayMs), deliverAt: deliverAt?.toISOString() };
}

/** @internal */
export function encodeRate(rate: Rate): wire.Rate {
  checkOptions('a rate', rate, ['count', 'perSeconds', 'burst']);
  // JSON would turn NaN into null, which is the largest burst.
  const burst = checkInteger('burst', rate.burst ?? 0, 0, 1_000_000);
  return { count: rate.count, per: rate.perSeconds, burst };
}

/** @internal */
export function encodeLimits(limits: Limits): wire.QueueLimits {
  checkOptions('limits', limits, ['rate', 'maxInFlight', 'perKey']);
  const { perKey, ...whole } = limits;
  if (perKey) checkOptions('perKey', perKey, ['rate', 'maxInFlight']);
  return { ...encodeLimit(whole), perKey: perKey && encodeLimit(perKey) };
}

/**
 * Warns of a rate that was set for a long period without a burst.
 * @internal
 */
export function warnOfPacing(limits: Limits | null | undefined, warnOnce: (kind: string, text: string) => void): void {
  const rates = [limits?.rate ?? [], limits?.perKey?.rate ?? []].flat();
  const paced = rates.find(({ perSeconds, burst }) => perSeconds >= LONG_PERIOD_SECONDS && burst === undefined);
  if (!paced) return;
  const seconds = Number((paced.perSeconds / paced.count).toPrecision(3));
  warnOnce(
    'pacing',
    `the rate delivers one message every ${seconds} s; set burst: ${paced.count} to allow them at once, or burst: 0 to keep this pace`,
  );
}

/** @internal */
export function encodeLimit({ rate, maxInFlight }: KeyLimits): wire.KeyLimits {
  // JSON would turn NaN into null, which is no limit.
  if (maxInFlight !== undefined) checkInteger('maxInFlight', maxInFlight, 1, 1_000_000);
  return { rate: rate && encodeRate(rate), maxInFlight };
}

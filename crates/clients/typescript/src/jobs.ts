/** Due times and limits. */

import { types } from 'node:util';

import { checkInteger, checkOptions, invalid } from './errors.js';
import { toSeconds } from './queue.js';
import type * as wire from './wire.js';

/** It takes one of the two. */
export interface Due {
  /** The time until the message is delivered, up to 366 days. */
  delayMs?: number;
  /** When the message is delivered. A past time means now. */
  deliverAt?: Date;
}

/** On average `count` deliveries in `perSeconds`. After a lull, `count` more can come at once. */
export interface Rate {
  count: number;
  perSeconds: number;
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
  checkOptions('a rate', rate, ['count', 'perSeconds']);
  return { count: rate.count, per: rate.perSeconds };
}

/** @internal */
export function encodeLimits(limits: Limits): wire.QueueLimits {
  checkOptions('limits', limits, ['rate', 'maxInFlight', 'perKey']);
  const { perKey, ...whole } = limits;
  if (perKey) checkOptions('perKey', perKey, ['rate', 'maxInFlight']);
  return { ...encodeLimit(whole), perKey: perKey && encodeLimit(perKey) };
}

function encodeLimit({ rate, maxInFlight }: KeyLimits): wire.KeyLimits {
  // JSON would turn NaN into null, which is no limit.
  if (maxInFlight !== undefined) checkInteger('maxInFlight', maxInFlight, 1, 1_000_000);
  return { rate: rate && encodeRate(rate), maxInFlight };
}

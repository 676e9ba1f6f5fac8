/** A job's log: the lines of one delivery, on their way to the broker. */

import { inspect } from 'node:util';

import type { LanewayError } from '../errors.js';
import type { Delivery } from '../message.js';
import type { DeliveryLog } from '../wire.js';

/** The broker keeps no more, and counts a line in the same way. */
const BYTES_MAX = 16 << 10;
const LINE_BYTES_MAX = 4 << 10;
const LINE_OVERHEAD = 16;
/** A request may get these for its logs alone. */
const REFUSED_STATUSES = [400, 409, 413, 429, 507];

const encoder = new TextEncoder();
const scratch = Buffer.alloc(LINE_BYTES_MAX);

/** Cuts between characters, and replaces lone surrogates, which UTF-8 cannot hold. */
export function lineOf(value: unknown): string {
  try {
    const { written } = encoder.encodeInto(typeof value === 'string' ? value : inspect(value), scratch);
    return scratch.toString('utf8', 0, written);
  } catch {
    return `<unprintable ${typeof value}>`;
  }
}

export function addLine(delivery: Delivery<string>, value: unknown): void {
  if (!delivery.keepsLog) return;
  const text = lineOf(value);
  const log = (delivery.log ??= { lines: [], dropped: 0, bytes: 0 });
  log.lines.push({ atMs: Date.now(), text });
  log.bytes += Buffer.byteLength(text) + LINE_OVERHEAD;
  for (; log.bytes > BYTES_MAX; log.dropped++)
    log.bytes -= Buffer.byteLength(log.lines.shift()?.text ?? '') + LINE_OVERHEAD;
}

/** Includes the dropped ones. */
export function countLines({ log }: Delivery<unknown>): number {
  return log ? log.dropped + log.lines.length : 0;
}

export function hasNewLines(delivery: Delivery<unknown>): boolean {
  return countLines(delivery) > delivery.linesSent;
}

/** All its lines, because each request replaces the delivery's earlier ones. */
export function logOf({ log }: Delivery<string>): DeliveryLog | undefined {
  return log && { lines: [...log.lines], dropped: log.dropped };
}

/** Repeats a refused request without its logs, which must not hold up an outcome. */
export function sendWithLogs<R>(hasLogs: boolean, send: (withLogs: boolean) => Promise<R>): Promise<R> {
  if (!hasLogs) return send(false);
  return send(true).catch((error: unknown) => {
    if (!REFUSED_STATUSES.includes((error as LanewayError).status ?? 0)) throw error;
    return send(false);
  });
}

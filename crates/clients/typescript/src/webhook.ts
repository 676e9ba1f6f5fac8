import { createHmac, timingSafeEqual } from 'node:crypto';

import { SignatureError, invalid } from './errors.js';

/**
 * Checks the `Laneway-Signature` header of a webhook request. `body` must be the raw body, before any parsing.
 *
 * It throws a `SignatureError` unless the signature matches and is at most `toleranceMs` old.
 */
export function verifyWebhook(
  secret: string,
  header: string | string[] | null | undefined,
  body: string | Uint8Array,
  toleranceMs = 300_000,
): void {
  if (!secret) throw invalid('the webhook secret is empty');
  const [, time, signature] = /^t=(\d{1,15}),v1=([\da-f]{64})$/i.exec(String(header).trim()) ?? [];
  if (!time || !signature) throw badSignature('the Laneway-Signature header is missing or malformed');
  const expected = createHmac('sha256', secret).update(`${time}.`).update(body).digest();
  if (!timingSafeEqual(expected, Buffer.from(signature, 'hex'))) throw badSignature('the signature does not match');
  if (!(Math.abs(Date.now() - Number(time) * 1000) <= toleranceMs))
    throw badSignature('the time of the signature is outside the tolerance');
}

function badSignature(text: string): SignatureError {
  return new SignatureError(text, { code: 'invalid_signature' });
}

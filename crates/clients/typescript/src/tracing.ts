/** Carries the W3C trace context from a send to its handler, if the application has installed `@opentelemetry/api`. */

import { createRequire } from 'node:module';

import type * as OpenTelemetry from '@opentelemetry/api';

const api = load();

function load(): typeof OpenTelemetry | undefined {
  try {
    return createRequire(__filename)('@opentelemetry/api') as typeof OpenTelemetry;
  } catch {
    return undefined;
  }
}

/** The context of the active span. Like the broker, it ignores a span that is not sampled. */
export function activeTraceparent(): string | undefined {
  const span = api?.trace.getSpanContext(api.context.active());
  if (!span || !api?.isSpanContextValid(span) || !(span.traceFlags & 1)) return undefined;
  return `00-${span.traceId}-${span.spanId}-01`;
}

/** Runs `action` in the sender's trace. */
export function inTrace<T>(traceparent: string | undefined, action: () => T): T {
  if (!api || traceparent === undefined) return action();
  const [, traceId, spanId, flags] = /^00-([\da-f]{32})-([\da-f]{16})-([\da-f]{2})$/.exec(traceparent) ?? [];
  if (!traceId || !spanId || !flags) return action();
  const parent = { traceId, spanId, traceFlags: parseInt(flags, 16), isRemote: true };
  return api.context.with(api.trace.setSpanContext(api.ROOT_CONTEXT, parent), action);
}

/** Carries the W3C trace context from a send to its handler, if the application has installed `@opentelemetry/api`. */

import type * as OpenTelemetry from '@opentelemetry/api';

import { Postpone, Sleep, textOf } from './errors.js';
import type { Delivery, Handler } from './message.js';

const ATTRIBUTES_MAX = 10;

const api = load();

function load(): typeof OpenTelemetry | undefined {
  try {
    // A bundler follows only a plain `require`, and takes one in a `try` as optional.
    // eslint-disable-next-line @typescript-eslint/no-require-imports
    return require('@opentelemetry/api') as typeof OpenTelemetry;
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

/** Adds the context of the active span to a message's attributes, if they have room for it. */
export function withTraceparent<V>(attributes: Record<string, V> | undefined): Record<string, V | string> | undefined {
  const traceparent = activeTraceparent();
  return traceparent && Object.keys(attributes ?? {}).length < ATTRIBUTES_MAX
    ? { traceparent, ...attributes }
    : attributes;
}

/** Instrumented libraries make no spans during the call. The key is that of `suppressTracing` in the SDK. */
export function untraced<T>(call: () => T): T {
  if (!api) return call();
  const key = api.createContextKey('OpenTelemetry SDK Context Key SUPPRESS_TRACING');
  return api.context.with(api.context.active().setValue(key, true), call);
}

/** Calls the handler, in a span of the sender's trace if the message has one. */
export function callTraced(handler: Handler, message: Delivery<unknown>): unknown {
  const parent = api && parseTraceparent(message.attributes.traceparent);
  if (!api || !parent) return handler(message);
  const attributes = {
    'messaging.system': 'laneway',
    'messaging.operation.name': 'process',
    'messaging.destination.name': message.queue,
    'messaging.message.id': message.id,
    'laneway.job.name': message.attributes.job,
  };
  const options = { kind: api.SpanKind.CONSUMER, attributes };
  const context = api.trace.setSpanContext(api.ROOT_CONTEXT, parent);
  return api.trace.getTracer('laneway').startActiveSpan(`process ${message.queue}`, options, context, async (span) => {
    try {
      await handler(message);
    } catch (error) {
      // These fail no attempt. Only a job can sleep.
      const isDeferral = error instanceof Postpone || (error instanceof Sleep && message.job);
      if (!isDeferral) span.setStatus({ code: api.SpanStatusCode.ERROR, message: textOf(error) });
      throw error;
    } finally {
      span.end();
    }
  });
}

function parseTraceparent(text = ''): OpenTelemetry.SpanContext | undefined {
  const [, traceId, spanId, flags] = /^00-([\da-f]{32})-([\da-f]{16})-([\da-f]{2})$/.exec(text) ?? [];
  return traceId && spanId && flags ? { traceId, spanId, traceFlags: parseInt(flags, 16), isRemote: true } : undefined;
}

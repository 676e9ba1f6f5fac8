import assert from 'node:assert/strict';
import { test } from 'node:test';

import { SpanStatusCode } from '@opentelemetry/api';
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node';
import { DeadLetter, Postpone, RetryAfter, Sleep } from 'laneway';

import { connect, createQueue, until } from './support.mjs';

const attributes = { traceparent: `00-${'1'.repeat(32)}-${'2'.repeat(16)}-01` };
const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();

test("a handler's span is an error only if its attempt has failed", async (t) => {
  const cases = [
    [new Sleep(60_000), { keepMs: 60_000 }, SpanStatusCode.UNSET],
    [new Postpone(60_000), {}, SpanStatusCode.UNSET],
    // Only a job can sleep.
    [new Sleep(60_000), {}, SpanStatusCode.ERROR],
    [new RetryAfter(60_000), {}, SpanStatusCode.ERROR],
    [new DeadLetter('no'), {}, SpanStatusCode.ERROR],
    [new Error('no'), {}, SpanStatusCode.ERROR],
  ];
  const { queue } = await createQueue(connect(t), 'standard', 1);
  const sent = await Promise.all(cases.map(([, options], index) => queue.send(index, { ...options, attributes })));
  void queue.worker(({ data }) => Promise.reject(cases[data][0]), { concurrency: cases.length }).run();
  const spanOf = ({ id }) => exporter.getFinishedSpans().find((span) => span.attributes['messaging.message.id'] === id);
  await until(() => sent.every(spanOf));
  assert.deepEqual(
    sent.map((each) => spanOf(each).status.code),
    cases.map(([, , code]) => code),
  );
});

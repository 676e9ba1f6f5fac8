// OpenTelemetry's instrumentation of undici starts a span for each message on this channel.
import assert from 'node:assert/strict';
import { subscribe } from 'node:diagnostics_channel';
import { test } from 'node:test';

import { trace } from '@opentelemetry/api';
import { NodeTracerProvider } from '@opentelemetry/sdk-trace-node';

import { connect, createQueue, drain, isSend } from './support.mjs';

test('receives make no spans, but sends and handlers do', async (t) => {
  new NodeTracerProvider().register();
  const isTraced = () => trace.getTracer('test').startSpan('span').isRecording();
  const requests = [];
  subscribe('undici:request:create', ({ request }) => requests.push({ path: request.path, traced: isTraced() }));
  const handlers = [];
  for (const kind of ['lane', 'standard']) {
    const { queue, send } = await createQueue(connect(t), kind);
    await send(1);
    await drain(queue, () => handlers.push(isTraced()));
  }
  const seen = (matches) => [...new Set(requests.filter(matches).map(({ traced }) => traced))];
  assert.deepEqual(
    seen(({ path }) => /receive|pop|livez/.test(path)),
    [false],
  );
  assert.deepEqual([seen(isSend), handlers], [[true], [true, true]]);
});

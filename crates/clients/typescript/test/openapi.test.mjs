import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';

import generate, { astToString } from 'openapi-typescript';
import ts from 'typescript';

import { url } from './support.mjs';

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));
const original = await (await fetch(`${url}/openapi.json`)).text();

/** The document forbids further fields with `{not: {}}`, which the generator would read as allowing any. */
const closeObjects = (key, value) => (key === 'additionalProperties' && value.not ? false : value);

async function mismatches(document) {
  mkdirSync(path('../build'), { recursive: true });
  writeFileSync(
    path('../build/openapi.ts'),
    astToString(await generate(JSON.parse(document, closeObjects), { defaultNonNullable: false, silent: true })),
  );
  const options = {
    strict: true,
    noErrorTruncation: true,
    module: ts.ModuleKind.Node16,
    lib: ['lib.es5.d.ts'],
    types: [],
    skipLibCheck: true,
  };
  const diagnostics = ts.getPreEmitDiagnostics(ts.createProgram([path('conformance.ts')], options));
  return diagnostics.map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, '\n')).join('\n');
}

test('the wire types match the OpenAPI document', async () => {
  assert.equal(await mismatches(original), '');
});

test('the check notices a renamed route, parameter, request field and response field', async () => {
  const renamed = original.replace(/"(\/v1\/routing|leaseSeconds|maxReceiveCount|nextCursor)"/g, '"$1X"');
  const found = await mismatches(renamed);
  for (const route of [
    'GET /v1/routing',
    'GET /api/v1/pop/queue/{queue}',
    'POST /v1/queues',
    'GET /v1/dead-letters/messages',
  ]) {
    assert(found.includes(`"${route}"`), `${route} is not in: ${found}`);
  }
});

// Writes src/wire.ts from a broker's OpenAPI document: `generate.mjs URL [--check]`.
import { readFileSync, writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';

import generate, { astToString } from 'openapi-typescript';
import { format, resolveConfig } from 'prettier';
import ts from 'typescript';

const COMMAND = 'cargo xtask libraries --generate';
const FILE = fileURLToPath(new URL('../src/wire.ts', import.meta.url));
/** The schema of a response without a body. */
const NO_CONTENT = { type: 'null', title: 'no content' };

/** @typedef {Record<string, any>} Json */

/**
 * @param {Json} properties
 * @param {string[]} required
 */
const object = (properties, required = Object.keys(properties)) => ({ type: 'object', properties, required });

/**
 * Describes a route as a schema, which takes far fewer lines than the generator's own form.
 * @param {Json} operation
 * @returns {Json | undefined}
 */
function route({ summary, parameters = [], requestBody, responses }) {
  const successes = Object.entries(responses).filter(([status]) => status.startsWith('2'));
  const contents = successes.map(([, response]) => response.content ?? {});
  // A backup and a job's events are streams, which may not fit into memory.
  if (contents.some((content) => content['application/octet-stream'] ?? content['text/event-stream'])) return undefined;
  const results = contents.map((content) => Object.values(content)[0]?.schema ?? NO_CONTENT);
  /** @param {string} place */
  const fields = (place) =>
    Object.fromEntries(parameters.flatMap((/** @type {Json} */ p) => (p.in === place ? [[p.name, p.schema]] : [])));
  const [path, query] = [fields('path'), fields('query')];
  const parts = {
    ...(Object.keys(path).length > 0 && { path: object(path) }),
    ...(Object.keys(query).length > 0 && { query: object(query, []) }),
    ...(requestBody && { body: requestBody.content['application/json'].schema }),
    response: { oneOf: [...new Map(results.map((schema) => [JSON.stringify(schema), schema])).values()] },
  };
  return { summary, ...object(parts) };
}

/**
 * Drops the prose, which `/openapi.json` has. A field of the same name has a schema as its value, and stays.
 * @param {string} key
 * @param {any} value
 */
function simplify(key, value) {
  if (['description', 'format'].includes(key) && typeof value === 'string') return undefined;
  if (key === 'default' && (typeof value !== 'object' || value === null || Array.isArray(value))) return undefined;
  // The generator would read `{not: {}}`, which forbids further fields, as allowing any.
  return key === 'additionalProperties' && value.not ? false : value;
}

const { openapi, info, paths, components } = JSON.parse(
  await (await fetch(`${process.argv[2]}/openapi.json`)).text(),
  simplify,
);
const routes = Object.entries(paths).flatMap(([path, operations]) =>
  Object.entries(operations).map(([method, operation]) => [`${method.toUpperCase()} ${path}`, route(operation)]),
);
const Routes = object(Object.fromEntries(routes.filter(([, schema]) => schema)));
const nodes = await generate(
  { openapi, info, components: { schemas: { ...components.schemas, Routes } } },
  {
    rootTypes: true,
    rootTypesNoSchemaPrefix: true,
    rootTypesKeepCasing: true,
    silent: true,
    transform: (schema) =>
      schema.title === NO_CONTENT.title ? ts.factory.createKeywordTypeNode(ts.SyntaxKind.UndefinedKeyword) : undefined,
  },
);
const header = `// Generated from the broker's OpenAPI document by \`${COMMAND}\`. Do not edit.\n\n`;
const text = await format(header + astToString(nodes), { ...(await resolveConfig(FILE)), filepath: FILE });
if (!process.argv.includes('--check')) {
  writeFileSync(FILE, text);
} else if (readFileSync(FILE, 'utf8') !== text) {
  console.error(`wire.ts is stale: run \`${COMMAND}\``);
  process.exitCode = 1;
}

/** Compares the manual's tables of options and flags with the library. */

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';

import ts from 'typescript';

const PAGE = '../../../docs/reference/options.md';

// A type, or a method whose last parameter has the options.
const SOURCES = {
  'Client options': 'ClientOptions',
  'Send options': 'LaneSendOptions MessageSendOptions',
  'Job options': 'JobOptions',
  'Worker options': 'LaneWorkOptions BatchOptions',
  'Workflow options': 'WorkflowOptions StepOptions',
  'Lock options': 'Client.lock Lock.acquire Lock.hold',
  'Message queue options': 'MessageQueueSettings',
  'Lane queue options': 'LaneQueueSettings',
};
const OTHER_CALLS = [
  'Schedule.put',
  'Topic.publish',
  'Topic.subscribe',
  'Kv.put Kv.incr',
  'Timers.schedule',
  'Kv.list',
];

const program = ts.createProgram(['dist/index.d.ts'], { lib: ['lib.es5.d.ts'], types: [] });
const checker = program.getTypeChecker();
const library = checker.getSymbolAtLocation(program.getSourceFile('dist/index.d.ts'));

function options(sources) {
  const symbols = sources.split(' ').flatMap((source) => {
    const [name, method] = source.split('.');
    const type = checker.getDeclaredTypeOfSymbol(checker.tryGetMemberInModuleExports(name, library));
    if (!method) return type.getProperties();
    return checker.getTypeAtLocation(type.getProperty(method).valueDeclaration.parameters.at(-1)).getProperties();
  });
  return new Set(symbols.map(({ name }) => name));
}

/** The cells of the table under a heading, without backticks. */
function rows(heading) {
  const [section] = readFileSync(PAGE, 'utf8').split(`# ${heading}\n`)[1].split('\n#');
  const lines = [...section.matchAll(/^\| (.*) \|$/gm)].slice(2);
  return lines.map(([, line]) => line.replaceAll('`', '').split(' | '));
}

for (const [heading, sources] of Object.entries(SOURCES)) {
  test(`the table "${heading}" has each option`, () => {
    const listed = rows(heading).map(([, name]) => name);
    assert.deepEqual(new Set(listed.filter(Boolean)), options(sources));
  });
}

test('the table has the options of other calls', () => {
  const listed = rows('Options of other calls').map(([, names]) => new Set(names.split(', ')));
  assert.deepEqual(listed, OTHER_CALLS.map(options));
});

test('the table has each flag of the worker command', () => {
  const help = execFileSync(process.execPath, ['dist/bin.js', '--help'], { encoding: 'utf8' });
  const real = [...help.matchAll(/^ {2}(--.*?) {2}.*?(?:\(default (\d+)\))?$/gm)].map((found) => found.slice(1));
  const listed = rows('Worker command flags')
    .filter(([, , effect]) => !effect.startsWith('only in Python'))
    .map(([flag, value]) => [flag, /^\d+$/.exec(value)?.[0]]);
  assert.deepEqual(new Map(listed), new Map(real));
});

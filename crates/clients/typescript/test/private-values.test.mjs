// A job's error is stored without encryption, so the library's own errors quote no value.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { connect } from './support.mjs';

const SECRET = 'hunter2';
// As with valibot and ArkType, its messages quote the value.
const issuesOf = ({ cards }) => [
  { message: `Expected number but received "${cards[0].pin}"`, path: ['cards', { key: 0 }, 'pin'] },
  { message: 'Required', path: ['owner', 'name'] },
  { message: `Invalid: ${JSON.stringify(cards)}` },
];
const schema = { '~standard': { validate: (args) => ({ issues: issuesOf(args) }) } };
const ARGS = { cards: [{ pin: SECRET }] };
const ERROR =
  'invalid arguments: the schema rejects cards[0][...] (string), owner[...] (missing), the whole value (object)';

test("a schema's error names each field and its type, and has the issues as its cause", async (t) => {
  const job = connect(t).messageQueue('offline').job('pay', assert.fail, { schema });
  await assert.rejects(job.send(ARGS), { message: `job "pay": ${ERROR}`, cause: issuesOf(ARGS) });
  await assert.rejects(job.run(ARGS), { message: ERROR, cause: issuesOf(ARGS) });
});

test("a schema's error quotes no key of a record, even a numeric one", async (t) => {
  const issues = [
    { message: 'Invalid', path: ['by', 'ada@secret.example'] },
    { message: 'Invalid', path: ['by', 4711, 0] },
  ];
  const records = { '~standard': { validate: () => ({ issues }) } };
  const job = connect(t).messageQueue('offline').job('count', assert.fail, { schema: records });
  await assert.rejects(job.run({ by: { 'ada@secret.example': 'one', 4711: [null] } }), {
    message: 'invalid arguments: the schema rejects by[...] (string), by[...][0] (null)',
  });
});

test('the record of a job with invalid arguments has no value in its errors', async (t) => {
  const queue = connect(t).messageQueue('private');
  queue.job('pay', assert.fail, { schema });
  const handle = await connect(t).messageQueue('private').declare('pay').send(ARGS);
  void queue.jobWorker().run();
  await assert.rejects(handle.result(), { error: ERROR });
  const [{ error, failures }] = await queue.deadLetters();
  assert.match(failures[0].stack, /the schema rejects/);
  assert(!JSON.stringify([error, failures]).includes(SECRET));
});

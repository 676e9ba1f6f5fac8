import assert from 'node:assert/strict';
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { chownSync, existsSync, mkdtempSync, readFileSync, readdirSync, rmSync } from 'node:fs';
import { test } from 'node:test';

import { InvalidRequestError, outboxInsert } from 'laneway';
import pg from 'pg';

import { connect, contents, freePort, until, url } from './support.mjs';

const LANEWAY = process.env.LANEWAY_BINARY ?? 'laneway';
const VERSIONS = '/usr/lib/postgresql';
const bin = (existsSync(VERSIONS) ? readdirSync(VERSIONS) : [])
  .map((version) => `${VERSIONS}/${version}/bin`)
  .findLast((path) => existsSync(`${path}/initdb`));
const skip = !bin && !process.env.REQUIRE_POSTGRES && 'PostgreSQL is not installed';

/** Starts PostgreSQL in a temporary folder, and returns its URL. */
async function startPostgres(t) {
  const port = await freePort();
  const options = { cwd: mkdtempSync('/tmp/postgres-'), env: {} };
  // It refuses to run as root.
  if (process.geteuid() === 0) {
    chownSync(options.cwd, 65534, 65534);
    Object.assign(options, { uid: 65534, gid: 65534 });
  }
  execFileSync(`${bin}/initdb`, '-D . -U postgres -A trust -E UTF8 -N'.split(' '), options);
  const server = spawn(`${bin}/postgres`, ['-D', '.', '-h', '127.0.0.1', '-k', '', '-F', '-p', `${port}`], options);
  const exited = once(server, 'exit');
  t.after(async () => {
    server.kill('SIGQUIT');
    await exited;
    rmSync(options.cwd, { recursive: true });
  });
  const database = `postgres://postgres@127.0.0.1:${port}/postgres`;
  await until(() => spawnSync(`${bin}/pg_isready`, ['-d', database]).status === 0);
  return database;
}

test("the manual's node-postgres example sends its message", { skip }, async (t) => {
  const client = connect(t);
  const [orders, emails] = [client.laneQueue('orders'), client.messageQueue('emails')];
  await emails.create({ fifo: true });
  const database = await startPostgres(t);
  const sql = (command) => execFileSync(`${bin}/psql`, ['-XAtc', command, database], { encoding: 'utf8' });
  sql(`${execFileSync(LANEWAY, ['outbox', 'schema'])} CREATE TABLE orders (id int, state text)`);

  const [, example] = /```js\n(.*?)```/s.exec(readFileSync('../../../docs/outbox.md', 'utf8'));
  const program = `import pg from 'pg';
    const db = new pg.Client('${database}');
    await db.connect();
    ${example}
    await db.query(outboxInsert('emails', 'a $1', { group: 'g', ttlMs: 3_600_000, table: 'public.laneway_outbox' }));
    await db.end();`;
  execFileSync(process.execPath, ['--input-type=module', '-e', program], { timeout: 60_000 });

  const shop = client.messageQueue('shop');
  const ids = [];
  const retryOnce = ({ order }, { id }) => (ids.push(id) === 1 ? assert.fail() : order);
  const checkout = shop.job('checkout', retryOnce, { backoff: { delayMs: 0 } });
  await shop.create({ deadLetterQueue: 'shop-dead' });
  void shop.jobWorker().run();
  const statement = await outboxInsert(checkout.call({ order: 7 }));
  const db = new pg.Client(database);
  await db.connect();
  await db.query(statement).finally(() => db.end());
  const result = statement.handle.result();

  const env = { PATH: process.env.PATH, LANEWAY_URL: url, LANEWAY_OUTBOX_DATABASE: database };
  const relay = spawn(LANEWAY, ['outbox', 'relay'], { env, stdio: 'ignore' });
  try {
    await until(() => sql('SELECT count(*) FROM laneway_outbox') === '0\n');
  } finally {
    relay.kill();
  }
  assert.deepEqual(await contents(orders), [{ paid: 7 }]);
  assert.deepEqual(await contents(emails), ['a $1']);
  assert.deepEqual([await result, ids], [7, [statement.handle.id, statement.handle.id]]);
});

test('a call is not taken for a payload', (t) => {
  const queue = connect(t).messageQueue('q');
  assert.throws(() => outboxInsert('q', queue.job('receipt', () => {}).call()), /pass it first/);
});

test('options become columns, and bad ones fail before any SQL runs', () => {
  const message = outboxInsert('q', 1, { group: 'g', delayMs: 1500 }).values;
  assert.deepEqual(message, ['message', 'q', 'g', '1', '{"delay":2}']);
  const lane = outboxInsert('q', 1, { lane: 'a', dedupId: 'd' }).values;
  assert.deepEqual(lane, ['lane', 'q', 'a', '1', '{"transactionId":"d"}']);
  for (const options of [{ table: 'a"b' }, { lane: 'a', priority: 1 }, { colour: 1 }])
    assert.throws(() => outboxInsert('q', 1, options), InvalidRequestError);
});

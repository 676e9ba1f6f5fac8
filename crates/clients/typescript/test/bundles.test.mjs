// The library in an application's bundle, and in modules that are evaluated again.
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { fileURLToPath, pathToFileURL } from 'node:url';
import { promisify } from 'node:util';

import { build } from 'esbuild';
import { RawJson } from 'laneway';

import { connect, url } from './support.mjs';

const PACKAGE = fileURLToPath(new URL('..', import.meta.url));

/** The bundle's folder has no packages. */
async function bundle(t, format, contents) {
  const folder = mkdtempSync(join(tmpdir(), 'laneway-bundle-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const outfile = join(folder, format === 'esm' ? 'app.mjs' : 'app.cjs');
  await build({ stdin: { contents, resolveDir: PACKAGE }, bundle: true, platform: 'node', format, outfile });
  return outfile;
}

for (const format of ['esm', 'cjs']) {
  test(`${format}: a bundle sends and runs a job, with its trace`, async (t) => {
    const program = `
      import { Client } from 'laneway';
      import { trace } from '@opentelemetry/api';
      import { NodeTracerProvider } from '@opentelemetry/sdk-trace-node';
      new NodeTracerProvider().register();
      const client = new Client({ urls: '${url}' });
      const queue = client.messageQueue('traced-${format}');
      const job = queue.job('trace', () => trace.getActiveSpan()?.spanContext().traceId);
      queue.jobWorker().run();
      trace.getTracer('test').startActiveSpan('send', async (span) => {
        console.log(String((await (await job.send()).result()) === span.spanContext().traceId));
        await client.close();
      });`;
    const { stdout } = await promisify(execFile)(process.execPath, [await bundle(t, format, program)]);
    assert.equal(stdout, 'true\n');
  });

  test(`${format}: the worker command serves the jobs of a bundle`, async (t) => {
    const program = `
      import { Client, DeadLetter } from 'laneway';
      new Client({ urls: '${url}' }).messageQueue('served-${format}').job('pick', (args) => {
        if (!args.key) throw new DeadLetter('no key');
        return args[args.key];
      });`;
    const command = [join(PACKAGE, 'dist/bin.js'), await bundle(t, format, program), '--processes', '1'];
    const worker = spawn(process.execPath, command, { stdio: 'ignore' });
    t.after(() => worker.kill('SIGKILL'));
    const job = connect(t).messageQueue(`served-${format}`).declare('pick');
    const pick = async (key) =>
      (await job.send(new RawJson(`{"key":"${key}","n":1,"ns":9007199254740993}`))).result({ timeoutMs: 60_000 });
    assert.equal(await pick('n'), 1);
    assert.equal(await pick('ns'), 9_007_199_254_740_993n);
    await assert.rejects(pick(''), { error: 'no key' });
  });
}

test('a module that is evaluated again, with its own copy of the library, replaces its jobs', async (t) => {
  const strict = connect(t).messageQueue('again');
  strict.job('edit', () => {});
  assert.throws(() => strict.job('edit', () => {}), /already.*replaceJobs/);
  process.env.NEXT_RUNTIME = 'nodejs';
  t.after(() => (delete process.env.NEXT_RUNTIME, globalThis.client?.close()));
  for (const edit of ['first', 'second']) {
    const program = `
      import { Client, DeadLetter } from 'laneway';
      export const queue = (globalThis.client ??= new Client({ urls: '${url}' })).messageQueue('again');
      export const job = queue.job('edit', () => Promise.reject(new DeadLetter('${edit}')));`;
    const { queue, job } = await import(pathToFileURL(await bundle(t, 'esm', program)));
    if (edit === 'first') void queue.jobWorker().run();
    const handle = await job.send();
    await assert.rejects(handle.result({ timeoutMs: 60_000 }), { error: edit });
    assert.equal((await handle.status()).attempts, 1);
  }
});

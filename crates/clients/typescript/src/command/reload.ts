/** Runs the worker command in a child process, and restarts it when a source file changes. */

import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { invalid } from '../errors.js';
import { runUntilSignal } from '../queue.js';
import { log, logWarning } from './log.js';
import { START_FOLDER } from './modules.js';

/** Polling also sees the changes that send no event, as in a container's mounted folder. */
const POLL_MS = 500;
const ENTRIES_MAX = 50_000;
const SOURCE = /\.([cm]?[jt]s|[jt]sx)$/;
const MARK = 'LANEWAY_WORKER_RELOADS';

/** Whether this process is the child, which stops when its parent closes their channel or dies. */
export const isReloaded = process.env[MARK] !== undefined && process.send !== undefined;

export async function runWithReload(): Promise<void> {
  let isStopped = false;
  const run = async (): Promise<void> => {
    for (let sources = readSources(); !isStopped;) {
      const env = { ...process.env, [MARK]: '1' };
      const child = fork(process.argv[1] as string, process.argv.slice(2), { env });
      const exited = once(child, 'exit');
      child.on('exit', (code) => code && log('WARNING', 'waiting for a change', { code }));
      try {
        for (const before = sources; sources === before && !isStopped; sources = readSources()) await sleep(POLL_MS);
        if (!isStopped) log('INFO', 'reloading', {});
      } finally {
        stop(child);
        await exited;
      }
    }
  };
  await runUntilSignal({ run, stop: () => (isStopped = true) }, logWarning);
}

/** A signal would be the child's second one after a Ctrl-C, and would cut its handlers short. */
function stop(child: ChildProcess): void {
  if (child.connected) child.disconnect();
}

/** The names and times of the source files, outside `node_modules` and hidden folders. */
function readSources(): string {
  const [folders, files] = [[START_FOLDER], [] as string[]];
  let entries = 0;
  for (const folder of folders) {
    try {
      for (const entry of readdirSync(folder, { withFileTypes: true })) {
        entries++;
        if (entry.name.startsWith('.') || entry.name === 'node_modules') continue;
        const path = join(folder, entry.name);
        if (entry.isDirectory()) folders.push(path);
        else if (SOURCE.test(path)) files.push(`${path} ${statSync(path, { throwIfNoEntry: false })?.mtimeMs}`);
      }
    } catch {
      // The folder was just removed, or is not readable.
    }
    if (entries > ENTRIES_MAX)
      throw invalid(`--reload watches at most ${ENTRIES_MAX} files; start it in a smaller folder`);
  }
  return files.join('\n');
}

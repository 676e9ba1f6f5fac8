// The job of both Node.js sides. The benchmark counts jobs by the size of the file `done`.
import { openSync, writeSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

const done = openSync('done', 'a');

/** @param {{ ms: number }} data */
export async function work({ ms }) {
  if (ms) await sleep(ms);
  return writeSync(done, '.');
}

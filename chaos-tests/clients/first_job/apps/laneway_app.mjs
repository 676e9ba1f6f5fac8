import { createRequire } from 'node:module';

import { work } from './handler.mjs';

const { Client } = createRequire(import.meta.url)('laneway');
const task = new Client().messageQueue('jobs').job('task', work);

/** @param {number} ms */
export const send = (ms) => task.send({ ms });

/** @type {(count: number, ms: number) => Promise<unknown>} */
export const bulk = (count, ms) => Promise.all(Array.from({ length: count }, () => send(ms)));

// A baseline before 0.10 lacks `sendAndWait`.
export const call = async () => (task.sendAndWait ? task.sendAndWait({ ms: 0 }) : (await send(0)).result());

import { createRequire } from 'node:module';

import { work } from './handler.mjs';

const { Client } = createRequire(import.meta.url)('laneway');
const task = new Client().messageQueue('jobs').job('task', work);

/** @param {number} ms */
export const send = (ms) => task.send({ ms });

/** @type {(count: number, ms: number) => Promise<unknown>} */
export const bulk = (count, ms) => Promise.all(Array.from({ length: count }, () => send(ms)));

export const call = async () => (await send(0)).result();

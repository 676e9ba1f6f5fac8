/** The program of the thread that serves `/livez` and `/readyz`, also while a handler blocks the main one. */

import { createServer } from 'node:http';
import { parentPort, workerData } from 'node:worker_threads';

const CONNECTIONS_MAX = 256;
const REQUEST_TIMEOUT_MS = 5_000;

export interface HealthAddress {
  readonly port: number;
  readonly host: string | undefined;
}

export interface Heartbeat {
  readonly notReady?: string | undefined;
  readonly notLive?: string | undefined;
  /** The event loop is stuck if the next heartbeat takes longer. */
  readonly blockMs: number;
}

let latest: Heartbeat = { notReady: 'loading the modules', blockMs: Infinity };
let heardAt = performance.now();

function respond(method: string | undefined, path: string | undefined): [status: number, text: string] {
  if (path !== '/livez' && path !== '/readyz') return [404, 'use /livez or /readyz'];
  if (method !== 'GET' && method !== 'HEAD') return [405, 'use GET'];
  const silentMs = performance.now() - heardAt;
  const stuck =
    silentMs > latest.blockMs ? `the event loop has been blocked for ${Math.round(silentMs / 1000)} s` : undefined;
  const reason = path === '/livez' ? (stuck ?? latest.notLive) : latest.notReady;
  return reason === undefined ? [200, 'ok'] : [503, reason];
}

parentPort?.on('message', (heartbeat: Heartbeat) => ([latest, heardAt] = [heartbeat, performance.now()]));

const limits = { requestTimeout: REQUEST_TIMEOUT_MS, connectionsCheckingInterval: 1_000 };
const server = createServer(limits, ({ method, url }, response) => {
  const [status, text] = respond(method, url?.split('?')[0]);
  response.writeHead(status, { 'content-type': 'text/plain; charset=utf-8', connection: 'close' }).end(`${text}\n`);
});
server.maxConnections = CONNECTIONS_MAX;
server.setTimeout(REQUEST_TIMEOUT_MS);
server.listen(workerData as HealthAddress, () => parentPort?.postMessage('listening'));

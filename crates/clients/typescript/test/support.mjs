// One broker per test file, and a proxy that injects faults.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import http from 'node:http';
import https from 'node:https';
import net from 'node:net';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

import { Client } from 'laneway';
import { startBroker } from 'laneway/testing';

for (const name of ['LANEWAY_URL', 'LANEWAY_TOKEN', 'LANEWAY_CA_FILE']) delete process.env[name];

// It ends with the process.
export const { url } = await startBroker();

export const range = (length) => Array.from({ length }, (_, index) => index);

export function connect(t, options = {}) {
  const client = new Client({ urls: url, logger: { warn: () => {} }, ...options });
  t.after(() => client.close());
  return client;
}

let queues = 0;

/** Creates a `lane`, `fifo` or `standard` queue that dead-letters a message at its `attempts`-th failure. */
export async function createQueue(client, kind, attempts = 3) {
  const name = `q${queues++}`;
  const queue = kind === 'lane' ? client.laneQueue(name) : client.messageQueue(name);
  await queue.create(
    kind === 'lane'
      ? { retryLimit: attempts - 1 }
      : { fifo: kind === 'fifo', deadLetterQueue: `${name}-dead`, maxReceives: attempts },
  );
  const send = (data, lane = 'a') => queue.send(data, { lane: { lane }, fifo: { group: lane }, standard: {} }[kind]);
  return { queue, send };
}

export async function until(condition) {
  const deadline = performance.now() + 60_000;
  while (!(await condition())) {
    assert(performance.now() < deadline, `timed out waiting for ${condition}`);
    await sleep(20);
  }
}

export async function counts(queue) {
  const { totals, approximate } = await queue.info();
  if (totals) return { pending: totals.pending, inFlight: totals.processing, deadLetters: totals.deadLetter };
  return {
    pending: approximate.visible + approximate.delayed,
    inFlight: approximate.inFlight,
    deadLetters: approximate.deadLettered,
  };
}

/** How each run of a job has ended. */
export async function timelineOf({ id }) {
  const { timeline } = await (await fetch(`${url}/v1/jobs/${id}`)).json();
  return timeline.map(({ outcome }) => outcome);
}

export async function isDrained(queue) {
  const { pending, inFlight } = await counts(queue);
  return pending + inFlight === 0;
}

export const groupFor = (queue) => (queue.constructor.name === 'LaneQueue' ? { group: 'g' } : {});

/** Runs a worker until the queue is empty. */
export async function drain(queue, handler, options) {
  const worker = queue.worker(handler, { ...groupFor(queue), ...options });
  try {
    await Promise.race([worker.run(), until(() => isDrained(queue))]);
  } finally {
    worker.stop();
  }
  await worker.run();
}

export async function contents(queue) {
  const seen = [];
  await drain(queue, (message) => seen.push(message.data));
  return seen;
}

/**
 * Forwards to the broker. `fault(request)` may return `{status, body, headers}` to respond itself, 'hang' to never respond,
 * 'lose' to forward the request and lose the response, 'withhold' to do so with the connection left open,
 * or `{revive}` to pass the response's JSON through that reviver.
 */
export async function startProxy(t, fault = () => undefined, tls = undefined) {
  const requests = [];
  const serve = async (incoming, outgoing) => {
    const request = { path: incoming.url, headers: incoming.headers, body: await text(incoming) };
    requests.push(request);
    const action = await fault(request);
    if (action === 'hang') return;
    if (action?.status) return outgoing.writeHead(action.status, action.headers).end(JSON.stringify(action.body));
    const upstream = http.request(
      url + request.path,
      { method: incoming.method, headers: incoming.headers, agent: false },
      (response) => {
        if (action === 'lose') outgoing.destroy();
        else if (action === 'withhold') request.isWithheld = true;
        else if (action?.revive)
          text(response).then(
            (json) =>
              outgoing.writeHead(response.statusCode).end(json && JSON.stringify(JSON.parse(json, action.revive))),
            () => outgoing.destroy(),
          );
        else
          response.pipe(
            outgoing.writeHead(response.statusCode, { 'content-type': response.headers['content-type'] ?? '' }),
          );
      },
    );
    upstream.on('error', () => outgoing.destroy()).end(request.body);
    outgoing.on('close', () => upstream.destroy());
  };
  const listener = (incoming, outgoing) => serve(incoming, outgoing).catch(() => outgoing.destroy());
  const server = tls ? https.createServer(tls, listener) : http.createServer(listener);
  const connections = { open: 0, peak: 0 };
  server.on('connection', (socket) => {
    connections.peak = Math.max(connections.peak, ++connections.open);
    socket.on('close', () => connections.open--);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const close = () => server.close().closeAllConnections();
  t.after(close);
  return {
    url: `${tls ? 'https' : 'http'}://127.0.0.1:${server.address().port}`,
    requests,
    connections,
    server,
    close,
  };
}

/** An accepted connection keeps the system from assigning the port again. A server can still listen on it. */
export async function freePort() {
  const server = net.createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address();
  net.connect(port, '127.0.0.1').unref();
  const [accepted] = await once(server, 'connection');
  accepted.unref();
  server.close();
  return port;
}

export const NO_LEADER = { status: 503, body: { error: 'no leader', code: 'no_leader' } };
export const isSend = ({ path }) => /\/(push|messages)$/.test(path);

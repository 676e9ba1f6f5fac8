// A web endpoint that enqueues. It responds 202 only when the job is durable.
//
//   curl -X POST 'localhost:8080/signups?email=ada@example.com'
import { createServer } from 'node:http';

import { Client, LanewayError } from 'laneway';

const client = new Client({ deliveryTimeoutMs: 10_000 });
const signups = client.messageQueue('signups');
await signups.create();

const server = createServer(async (request, response) => {
  const [path, query] = (request.url ?? '').split('?');
  const email = new URLSearchParams(query).get('email');
  if (request.method !== 'POST' || path !== '/signups') return response.writeHead(404).end();
  if (!email) return response.writeHead(400).end('email is required\n');
  try {
    // With a dedupId, a browser that repeats the request does not create a second job.
    const { id } = await signups.send({ email }, { dedupId: email });
    response.writeHead(202, { 'content-type': 'application/json' }).end(JSON.stringify({ id }));
  } catch (error) {
    console.error(error);
    response.writeHead(error instanceof LanewayError && error.retryable ? 503 : 500).end();
  }
});

server.listen(Number(process.env.PORT ?? 8080), '127.0.0.1', () => {
  const { port } = /** @type {import('node:net').AddressInfo} */ (server.address());
  console.log(`listening on http://127.0.0.1:${port}`);
});
for (const signal of ['SIGTERM', 'SIGINT']) process.once(signal, () => server.close(() => void client.close()));

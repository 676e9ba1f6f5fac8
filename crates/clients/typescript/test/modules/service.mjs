// It imports its jobs, and has a handler, middleware and a logger of its own.
import { Client } from 'laneway';

import './more.cjs';

const logger = { warn: console.warn, error: (_, error) => console.error(`reported ${error.name}: ${error.stack}`) };
const client = new Client({ logger });
client.use(({ attributes }, next) => ((process.env.TENANT = attributes.tenant), next()));

const queue = client.messageQueue(`${process.env.QUEUE}-service`);
const leaked = [];
queue.job('leak', (mib) => (leaked.push(Buffer.alloc(mib << 20, 1)), [process.pid, process.env.TENANT]));
queue.job('throw', () => null.field, { maxAttempts: 1 });
queue.job('kill', () => process.kill(process.pid, 'SIGKILL'), { maxAttempts: 1 });
queue.declare('foreign');

client.laneQueue(process.env.QUEUE + '-lanes').handler(({ data }) => console.error(`handled ${data}`), { group: 'g' });

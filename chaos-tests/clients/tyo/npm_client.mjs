// The npm client on each transport, with producer and consumer on different nodes. It has no durable subscriptions or ACKs.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

const load = createRequire(import.meta.url);
const { MessageQueue } = load('tyo-mq');
const [first, second] = (process.env.TYO_PORTS ?? '').split(',');
setTimeout(() => assert.fail('timed out'), 30_000);

for (const transports of [['websocket'], ['polling'], ['polling', 'websocket']]) {
  const name = transports.join('+');
  const settings = { host: '127.0.0.1', logger: { log() {}, error: console.error } };
  /** @param {string} port */
  const at = (port) => Object.assign(new MessageQueue(), settings, { port, args: { transports, forceNew: true } });
  const producer = await at(first).createProducer(name);
  const consumer = await at(second).createConsumer(name);
  /** @type {string[]} */
  const received = [];
  let subscribed = false;
  consumer.subscribe(name, 'Task', (/** @type {string} */ message) => received.push(message));
  consumer.subscribe(name, 'probe', () => (subscribed = true));
  while (!subscribed || consumer.socket.io.engine.transport.name !== transports.at(-1)) {
    producer.produce('probe', 'x');
    await sleep(20);
  }
  const sent = [...Array.from({ length: 500 }, (_, n) => `é😀 ${n}`), 'x'.repeat(300_000)];
  sent.forEach((message) => producer.produce('Task', message));
  while (received.length < sent.length) await sleep(20);
  assert.deepEqual(received, sent);
  console.log(`ok npm client over ${name}`);
}
process.exit(0);

// Ordered events per customer: each customer has a lane, and different customers are handled in parallel.
import { Client } from 'laneway';

const client = new Client();
/** @type {import('laneway').LaneQueue<{ step: string }>} */
const orders = client.laneQueue('orders');

const customers = ['customer-1', 'customer-2', 'customer-3'];
const steps = ['placed', 'paid', 'shipped'];
// A lane keeps the order of the calls, so the sends need not wait for each other.
await Promise.all(customers.flatMap((customer) => steps.map((step) => orders.send({ step }, { lane: customer }))));

// A service would call orders.work(), which runs until SIGTERM. This one stops after the last event.
let left = customers.length * steps.length;
const worker = orders.worker(
  (message) => {
    console.log(`${message.lane}: ${message.data.step}`);
    if (--left === 0) worker.stop();
  },
  { group: 'billing', concurrency: 3 },
);
await worker.run();
await client.close();

// It has a client of its own, a second queue, and a timer that would keep a process alive.
const { Client } = require('laneway');

const client = new Client();
client.messageQueue(process.env.QUEUE).job('shared', () => 'same queue');
client.messageQueue(`${process.env.QUEUE}-more`).job('more', () => 'other queue');
setInterval(() => {}, 1_000);

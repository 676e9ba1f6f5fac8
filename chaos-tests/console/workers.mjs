// A producer and a consumer for each delivery model.

import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

import { TIMEOUT_MS, until } from './cluster.mjs';

/**
 * @typedef {import('./cluster.mjs').Cluster} Cluster
 * @typedef {object} Worker
 * @property {string} error The error of its dead letters.
 * @property {(payloads: unknown[]) => Promise<unknown>} fail Sends messages and fails them.
 * @property {() => Promise<unknown[]>} consume Completes the available messages and returns their payloads.
 */

/**
 * @param {number} count
 * @param {() => Promise<unknown[]>} take
 */
export async function collect(count, take) {
  /** @type {unknown[]} */
  const taken = [];
  await until(async () => taken.push(...(await take())) >= count);
  return taken;
}

/**
 * @param {Cluster} cluster
 * @param {string} queue
 * @param {string} error
 */
export async function laneWorker(cluster, queue, error, retryLimit = 0) {
  await cluster.api('/api/v1/configure', { queue, options: { retryLimit, leaseTime: 3600 } });
  /** @returns {Promise<any[]>} */
  const pop = async (batch = 100) =>
    (await cluster.api(`/api/v1/pop/queue/${encodeURIComponent(queue)}?consumerGroup=billing&subscriptionMode=all&batch=${batch}&partitions=100`)).messages;
  const settle = async (/** @type {string} */ status, batch = 100) => {
    const messages = await pop(batch);
    const acknowledgments = messages.map(({ transactionId, partitionId, leaseId }) => ({ transactionId, partitionId, leaseId, status, error }));
    if (messages.length) await cluster.api('/api/v1/ack/batch', { consumerGroup: 'billing', acknowledgments });
    return messages.map((message) => message.data);
  };
  let lanes = 0;
  const fail = async (/** @type {unknown[]} */ payloads) => {
    await cluster.api('/api/v1/push', { items: payloads.map((payload) => ({ queue, partition: `customer-${lanes++}`, payload })) });
    await collect(payloads.length, () => settle('failed'));
  };
  return {
    error,
    fail,
    pop,
    consume: () => settle('completed'),
    push: (/** @type {string} */ partition, /** @type {unknown[]} */ payloads) =>
      cluster.api('/api/v1/push', { items: payloads.map((payload) => ({ queue, partition, payload })) }),
    failHeads: (/** @type {number} */ count) => collect(count, () => settle('failed', 1)),
  };
}

/**
 * Works on one group of a FIFO queue that allows two receives.
 * @param {Cluster} cluster
 * @param {string} name
 * @param {string} error
 */
export async function fifoWorker(cluster, name, error) {
  const path = `/v1/queues/name:${name}`;
  const fifo = { type: 'fifo', contentBasedDeduplication: true, visibilityTimeout: 3600 };
  await cluster.api('/v1/queues', { ...fifo, name: `${name}-dlq` });
  await cluster.api('/v1/queues', { ...fifo, name, redrive: { deadLetterQueue: `name:${name}-dlq`, maxReceiveCount: 2 } });
  const receive = async () => (await cluster.api(`${path}/receive`, { maxMessages: 1 })).messages[0];
  return {
    error,
    send: (/** @type {string[]} */ bodies) => cluster.api(`${path}/messages`, { messages: bodies.map((body) => ({ body, groupId: 'acme' })) }),
    async failHead(delay = 900) {
      const { receipt } = await until(receive);
      await cluster.api(`${path}/nack`, { receipts: [{ receipt, error, delay }] });
    },
    async consume() {
      const message = await receive();
      if (message) await cluster.api(`${path}/ack`, { receipts: [message.receipt] });
      return message ? [message.body] : [];
    },
  };
}

/**
 * @param {Cluster} cluster
 * @param {string} name
 * @param {string} error
 * @returns {Promise<Worker>}
 */
export async function messageWorker(cluster, name, error) {
  const path = `/v1/queues/name:${name}`;
  await cluster.api('/v1/queues', { name: `${name}-dlq` });
  await cluster.api('/v1/queues', { name, visibilityTimeout: 3600, redrive: { deadLetterQueue: `name:${name}-dlq`, maxReceiveCount: 1 } });
  const settle = async (/** @type {string} */ verb) => {
    /** @type {{messages: any[]}} */
    const { messages } = await cluster.api(`${path}/receive`, { maxMessages: 100 });
    const receipts = messages.map(({ receipt }) => (verb === 'ack' ? receipt : { receipt, error }));
    if (messages.length) await cluster.api(`${path}/${verb}`, { receipts });
    return messages.map((message) => JSON.parse(message.body));
  };
  return {
    error,
    async fail(payloads) {
      await cluster.api(`${path}/messages`, { messages: payloads.map((payload) => ({ body: JSON.stringify(payload) })) });
      await collect(payloads.length, () => settle('nack'));
    },
    consume: () => settle('ack'),
  };
}

/**
 * @param {Cluster} cluster
 * @returns {Promise<Worker>}
 */
export async function realmWorker(cluster) {
  const { io } = createRequire(import.meta.url)('socket.io-client');
  const [producer, consumer] = [0, 1].map(() => io(`http://${cluster.addresses[1].tyo}`, { transports: ['websocket'], forceNew: true }));
  /** @type {(socket: any, event: string, body: unknown) => Promise<void>} */
  const emit = async (socket, event, body) => {
    const response = await socket.timeout(TIMEOUT_MS).emitWithAck(event, body);
    assert.ok(response.ok, JSON.stringify(response));
  };
  const subscribe = (/** @type {string} */ timeout) =>
    emit(consumer, 'SUBSCRIBE', { consumer: 'display', producer: 'sensor', event: 'reading', ack: true, ack_timeout: timeout, retry: { max_attempts: 1 } });
  /** @type {any[]} */
  const inbox = [];
  consumer.on('CONSUME-sensor-reading', (/** @type {unknown} */ delivery) => inbox.push(delivery));
  await emit(producer, 'PRODUCER', { name: 'sensor', id: 'sensor' });
  return {
    error: 'ack timeout after 1 attempt(s)',
    async fail(payloads) {
      await subscribe('1s');
      for (const message of payloads) await emit(producer, 'PRODUCE', { from: 'sensor', event: 'reading', message });
      await until(async () => (await cluster.api('/v1/dead-letters?kind=realm')).deadLetters === payloads.length);
      await subscribe('10m');
      inbox.length = 0;
    },
    async consume() {
      const deliveries = inbox.splice(0);
      for (const { msgId } of deliveries) await emit(consumer, 'ACK', { msgId });
      return deliveries.map((delivery) => delivery.message);
    },
  };
}

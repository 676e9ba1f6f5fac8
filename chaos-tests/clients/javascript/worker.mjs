const base = process.env.LANEWAY_URL ?? "http://127.0.0.1:6632";

/** @param {string} path @param {object} [body] @returns {Promise<any>} */
async function call(path, body) {
  const response = await fetch(`${base}/api/v1${path}`, body && { method: "POST", body: JSON.stringify(body) });
  if (!response.ok) throw new Error(await response.text());
  return response.status === 204 ? { messages: [] } : response.json();
}

await call("/push", { items: [{ queue: "js-orders", partition: "customer-42", payload: { total: 20 } }] });

const { messages } = await call("/pop/queue/js-orders?consumerGroup=billing&subscriptionMode=all&wait=true");
for (const { data, transactionId, partitionId, leaseId, consumerGroup } of messages) {
  console.log("billing", data.total);
  const [result] = await call("/ack", { transactionId, partitionId, leaseId, consumerGroup });
  if (!result.success) throw new Error(result.error);
}

// A worker of BullMQ, and its producer. Usage: bullmq.js work PORT, bullmq.js add PORT NUMBER…,
// or bullmq.js flow PORT, which adds a job with five children and fails unless all are there.
"use strict";
const assert = require("node:assert/strict");
const { FlowProducer, Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const [mode, port, ...numbers] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port), maxRetriesPerRequest: null };

// ioredis sends the first child with EVAL and the others with EVALSHA, all in one MULTI.
async function flow() {
  const producer = new FlowProducer({ connection });
  const names = ["a", "b", "c", "d", "e"];
  const children = names.map((name) => ({ name, queueName: "children" }));
  const { job } = await producer.add({ name: "parent", queueName: "parents", children });
  const stored = await producer.getFlow({ id: job.id, queueName: "parents" });
  assert.deepEqual(stored.children.map((child) => child.job.name).sort(), names);
  await producer.close();
}

async function main() {
  if (mode === "flow") return flow();
  if (mode === "add") {
    const queue = new Queue("bullmq", { connection });
    for (const number of numbers) await queue.add("note", { number });
    await queue.close();
    return;
  }
  const redis = new Redis(connection);
  const worker = new Worker("bullmq", (job) => redis.sadd("done:bullmq", job.data.number), { connection });
  worker.on("error", (error) => console.error(error.message));
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});

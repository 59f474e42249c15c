// Checks BullMQ and the cache of node-redis. Then increments each key once, with the library and the
// options that it is named after. Usage: libraries.js PORT KEY…
"use strict";
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, QueueEvents, Worker } = require("bullmq");
const { Redis } = require("ioredis");
const { createClient } = require("redis");

const [port, ...keys] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port) };

/** @param {string} what @param {() => Promise<boolean>} holds */
async function waitUntil(what, holds) {
  const deadline = Date.now() + 30_000;
  while (!(await holds())) {
    assert.ok(Date.now() < deadline, what);
    await sleep(50);
  }
}

async function checkBullMq() {
  console.warn = assert.fail;
  const queue = new Queue("mail", { connection });
  const events = new QueueEvents("mail", { connection, lastEventId: "0" });
  const workers = Array.from({ length: 6 }, () => new Worker("mail", async () => "sent", { connection }));
  await waitUntil("getWorkers finds all", async () => (await queue.getWorkers()).length === workers.length);
  const job = await queue.add("invoice", {});
  assert.equal(await job.waitUntilFinished(events), "sent");
}

async function checkCache() {
  const reader = await createClient({ socket: connection, clientSideCache: {} }).connect();
  const writer = await createClient({ socket: connection }).connect();
  for (const name of ["Ann", "Bob"]) {
    await writer.multi().del("user").hSet("user", { name }).exec();
    await waitUntil("the cache is invalidated", async () => (await reader.hGetAll("user")).name === name);
  }
}

/** @param {string} key */
async function increment(key) {
  if (key === "node-redis") {
    const client = await createClient({ socket: connection }).on("error", () => {}).connect();
    return client.incr(key);
  }
  const options = key.endsWith(":once") ? { maxRetriesPerRequest: 0 } : {};
  return new Redis({ ...connection, ...options }).incr(key);
}

async function main() {
  await checkBullMq();
  await checkCache();
  for (const key of keys) await increment(key).catch((error) => console.log(`${key}: ${error}`));
  // A library may still resend after it has reported the failure.
  await sleep(1000);
  process.exit(0);
}

main();

// node-redis's Sentinel client writes on after the leader hangs. Usage: sentinel.js LEADER_PID LEADER_PORT FOLLOWER_PORT…
"use strict";
const assert = require("node:assert/strict");
const { createSentinel } = require("redis");

const [pid, leader, ...followers] = process.argv.slice(2).map(Number);
const PATIENCE_MS = 30_000;

/**
 * The client listens at the first of these ports that answers.
 * @param {number[]} ports
 * @param {object} [sentinelClientOptions]
 */
function connect(ports, sentinelClientOptions) {
  const sentinelRootNodes = ports.map((port) => ({ host: "127.0.0.1", port }));
  return createSentinel({ name: "mymaster", sentinelRootNodes, sentinelClientOptions }).on("error", () => {}).connect();
}

async function main() {
  const clients = {
    "at a follower": await connect([...followers, leader]),
    // These are the options of docs/reference/cluster.md.
    "at the leader": await connect([leader, ...followers], { pingInterval: 1000, socket: { socketTimeout: 3000 } }),
  };
  for (const client of Object.values(clients)) await client.set("key", "before");
  setTimeout(() => assert.fail("node-redis does not follow the failover"), PATIENCE_MS);
  process.kill(pid, "SIGSTOP");
  const began = Date.now();
  await Promise.all(Object.entries(clients).map(async ([place, client]) => {
    await client.set("key", "after");
    console.log(`node-redis, listening ${place}, wrote again after ${Date.now() - began} ms`);
  }));
  process.exit(0);
}

main();

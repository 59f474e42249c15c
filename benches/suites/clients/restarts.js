'use strict';
// ioredis clients that write without a break while nodes restart.
//
// It answers `add HOST:PORT` with `ok` once a further client writes there. After `visit HOST:PORT`, another one opens a
// connection for each write. It answers `report` with the longest waits since the last report, as JSON.

const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { Redis } = require('ioredis');
const { credentials, fail } = require('./turns.js');

const WRITE_PAUSE_MS = 10;
const VISIT_PAUSE_MS = 50;

const noWaits = () => ({ stayed: 0, moved: 0, visited: 0 });
let longestMs = noWaits();

/** @type {(address: string) => Redis} */
function connect(address) {
  const [host, port] = address.split(':');
  return new Redis({ host, port: Number(port), ...credentials('native') }).on('error', () => {});
}

/** @type {(client: Redis) => Promise<number>} */
async function timeWrite(client) {
  const began = performance.now();
  await client.incr('writes');
  return performance.now() - began;
}

/** @type {(client: Redis) => Promise<never>} */
async function write(client) {
  for (;;) {
    const { stream } = client;
    const wasReady = client.status === 'ready';
    const ms = await timeWrite(client);
    const kind = wasReady && client.stream === stream ? 'stayed' : 'moved';
    longestMs[kind] = Math.max(longestMs[kind], ms);
    await sleep(WRITE_PAUSE_MS);
  }
}

/** @type {(address: string) => Promise<never>} */
async function visit(address) {
  for (;;) {
    const client = connect(address);
    const ms = await timeWrite(client);
    longestMs.visited = Math.max(longestMs.visited, ms);
    client.disconnect();
    await sleep(VISIT_PAUSE_MS);
  }
}

/** @type {() => Promise<void>} */
async function serve() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [order, address] = line.split(' ');
    if (order === 'add') {
      const client = connect(address);
      await client.ping();
      write(client).catch(fail);
      console.log('ok');
    } else if (order === 'visit') {
      visit(address).catch(fail);
      console.log('ok');
    } else if (order === 'report') {
      console.log(JSON.stringify(longestMs));
      longestMs = noWaits();
    } else {
      throw new Error(`unexpected order: ${line}`);
    }
  }
  process.exit();
}

serve().catch(fail);

'use strict';
// Many ioredis clients with default settings, and how each returns after it loses its connection.
//
// It answers the line `connect HOST:PORT COUNT` with `ok` when all are ready. It answers `watch SECONDS` with `ok` at
// once, and with a line of JSON when all have returned or that time is over. A client has returned when a write that
// it made on losing its connection is acknowledged.

const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { Redis } = require('ioredis');
const { credentials, fail } = require('./turns.js');

// The first connections open a few at a time, so that setting up is not an overload itself.
const HANDSHAKES_MAX = 16;
// Redis leaves about one TLS handshake in thousands unread. While setting up, such a client is replaced after this time.
const HANDSHAKE_TIMEOUT_MS = 3000;
const RETRY_MS = 50;

/**
 * One client's way back. The times count from the start of the watch, and are those of its last attempt.
 * @typedef {object} Return
 * @property {number} attempts
 * @property {number} attemptedS
 * @property {number} connectedS
 * @property {number} readyS
 * @property {number} writtenS
 */

/** @type {Record<string, number>} */
const errors = {};

/** @type {(error: unknown) => void} */
function countError(error) {
  const message = error instanceof Error ? error.message : String(error);
  errors[message] = (errors[message] ?? 0) + 1;
}

/** @type {(address: string, count: number) => Promise<Redis[]>} */
async function connect(address, count) {
  const [host, port] = address.split(':');
  const options = { host, port: Number(port), ...credentials('native') };
  /** @type {Redis[]} */
  const clients = [];
  let opened = 0;
  await Promise.all(Array.from({ length: HANDSHAKES_MAX }, async () => {
    while (opened < count) {
      opened += 1;
      const client = new Redis(options).on('error', countError);
      if (await Promise.race([client.ping(), sleep(HANDSHAKE_TIMEOUT_MS)])) {
        clients.push(client);
      } else {
        client.disconnect();
        opened -= 1;
      }
    }
  }));
  return clients;
}

/** @type {(client: Redis, key: string, elapsedS: () => number) => Promise<Return>} */
async function follow(client, key, elapsedS) {
  const way = { attempts: 0, attemptedS: 0, connectedS: 0, readyS: 0 };
  client.on('connecting', () => {
    way.attempts += 1;
    way.attemptedS = elapsedS();
  });
  client.on('connect', () => { way.connectedS = elapsedS(); });
  client.on('ready', () => { way.readyS = elapsedS(); });
  await new Promise((resolve) => { client.once('close', resolve); });
  for (;;) {
    try {
      await client.set(key, 'returned');
      return { ...way, writtenS: elapsedS() };
    } catch (error) {
      countError(error);
      await sleep(RETRY_MS);
    }
  }
}

/** @type {(clients: Redis[], timeoutS: number) => Promise<void>} */
async function watch(clients, timeoutS) {
  let beganMs = 0;
  const elapsedS = () => (performance.now() - beganMs) / 1000;
  /** @type {Return[]} */
  const returns = [];
  const all = Promise.all(clients.map(async (client, nth) => {
    returns.push(await follow(client, `client:${nth}`, elapsedS));
  }));
  beganMs = performance.now();
  console.log('ok');
  await Promise.race([all, sleep(timeoutS * 1000)]);
  /** @type {(figure: (way: Return) => number) => number} */
  const mean = (figure) => returns.reduce((sum, way) => sum + figure(way), 0) / Math.max(1, returns.length);
  console.log(JSON.stringify({
    returned_s: returns.map((way) => way.writtenS),
    phases_s: [
      mean((way) => way.attemptedS),
      mean((way) => way.connectedS - way.attemptedS),
      mean((way) => way.readyS - way.connectedS),
      mean((way) => way.writtenS - way.readyS),
    ],
    attempts: mean((way) => way.attempts),
    errors,
  }));
}

/** @type {() => Promise<void>} */
async function serve() {
  /** @type {Redis[]} */
  let clients = [];
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [order, ...words] = line.split(' ');
    if (order === 'connect') {
      clients = await connect(words[0], Number(words[1]));
      console.log('ok');
    } else if (order === 'watch') {
      await watch(clients, Number(words[0]));
    } else {
      throw new Error(`unexpected order: ${line}`);
    }
  }
  process.exit();
}

serve().catch(fail);

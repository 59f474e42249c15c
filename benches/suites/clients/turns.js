'use strict';
// Takes turns at a load, as `Program` in ../loads.py orders them.

const fs = require('node:fs');
const readline = require('node:readline');

/**
 * What a turn does differently: `waitaof` confirms each write with WAITAOF, `tls` needs credentials, and `native` also
 * uses Holdfast's own commands.
 * @typedef {'waitaof' | 'tls' | 'native' | undefined} Variant
 */

/**
 * @typedef {object} Turn
 * @property {(deadlineMs: number) => Promise<number>} run Starts operations until the deadline, and counts them when all have ended.
 * @property {() => Promise<void>} check Throws if the result is wrong. Closes the connections.
 */

/**
 * The options of ioredis for a server that needs TLS and a password, if the harness has named them.
 * @param {Variant} variant
 * @returns {{ tls?: { ca: Buffer }, password?: string }}
 */
function credentials(variant) {
  const { BENCH_CA: authority, BENCH_PASSWORD: password } = process.env;
  return authority && (variant === 'tls' || variant === 'native') ? { tls: { ca: fs.readFileSync(authority) }, password } : {};
}

/**
 * @param {unknown} error
 * @returns {never}
 */
function fail(error) {
  console.error(error);
  process.exit(1);
}

/**
 * Waits until the primary and one replica have synced what this connection has written.
 * @param {Pick<import('ioredis').Redis, 'call'>} redis
 * @returns {Promise<void>}
 */
async function waitAof(redis) {
  // A replica that is asked before its sync tells of it only up to a second later. Each WAITAOF asks again.
  const timeoutMs = 1;
  for (;;) {
    const [local, replicas] = /** @type {number[]} */ (await redis.call('WAITAOF', 1, 1, timeoutMs));
    if (local === 1 && replicas >= 1) return;
  }
}

/**
 * @param {(host: string, port: number, variant: Variant) => Promise<Turn>} prepare
 * @returns {Promise<void>}
 */
async function serve(prepare) {
  /** @type {Turn | undefined} */
  let turn;
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [order, ...words] = line.split(' ');
    if (order === 'prepare') {
      turn = await prepare(words[0], Number(words[1]), /** @type {Variant} */ (words[2]));
      console.log('ok');
    } else if (order === 'run' && turn) {
      const beganMs = performance.now();
      const operations = await turn.run(beganMs + Number(words[0]) * 1000);
      console.log(`${operations} ${(performance.now() - beganMs) / 1000}`);
    } else if (order === 'check' && turn) {
      await turn.check();
      console.log('ok');
    } else {
      throw new Error(`unexpected order: ${line}`);
    }
  }
  process.exit();
}

module.exports = { credentials, fail, serve, waitAof };

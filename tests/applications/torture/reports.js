'use strict';
// What all clients share. tests/torture/src/application/history.rs describes their reports.

const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');

/** @typedef {'proxy' | number} Route The proxy, or the number of a node. */

/** @type {Route[]} */
const ROUTES = ['proxy', 1, 2, 3];
// As docs/using/connect.md advises.
const TIMEOUT_MS = 10000;
// A crowd can make a Redis so slow that clients would time out.
const CROWDED_TIMEOUT_MS = 60000;
const NODES = process.env.NODES.split(',');
const events = fs.openSync(process.env.EVENTS, 'a');

/** @type {(route: Route) => string} */
const hostOf = (route) => (route === 'proxy' ? process.env.HOST : NODES[route - 1]);
/** @type {() => boolean} */
const isStopped = () => fs.existsSync(process.env.STOP);
/** @type {() => boolean} */
const isCrowded = () => fs.existsSync(process.env.CROWD);
/** @type {(averageMs: number) => Promise<void>} */
const pause = (averageMs) => sleep(averageMs * (0.5 + Math.random()));
/** @type {<T>(choices: T[]) => T} */
const choose = (choices) => choices[Math.floor(Math.random() * choices.length)];

/** @type {(name: string, ...words: unknown[]) => void} */
function report(name, ...words) {
  fs.writeSync(events, `${process.hrtime.bigint()} ${name} ${words.join(' ').replaceAll('\n', ' ')}\n`);
}

/**
 * The certificate names the node, also behind the proxy. There is none if the connection has ended already.
 * @type {(stream: import('node:tls').TLSSocket) => string | undefined}
 */
const nodeOf = (stream) => stream.getPeerCertificate()?.subject?.CN?.match(/(\d+)\./)[1];

/**
 * What a client knows of its node before it has a connection. With one Redis, all routes lead to node 1.
 * @type {(route: Route) => Route}
 */
const targetOf = (route) => (route === 'proxy' ? route : NODES.indexOf(hostOf(route)) + 1);

let isRush = false;
/** @type {Set<() => void>} */
const resting = new Set();

setInterval(() => {
  isRush = fs.existsSync(process.env.RUSH);
  if (isRush) resting.forEach((wake) => wake());
}, 40).unref();

/**
 * Saves processor time, except while the file RUSH exists: a fault or an operation should meet calls in flight.
 * @type {(averageMs: number) => Promise<void>}
 */
const rest = (averageMs) => new Promise((wake) => {
  resting.add(wake);
  pause(isRush ? 2 : averageMs).then(() => wake(resting.delete(wake)));
});

module.exports = { CROWDED_TIMEOUT_MS, ROUTES, TIMEOUT_MS, choose, hostOf, isCrowded, isStopped, nodeOf, pause, report, rest, targetOf };

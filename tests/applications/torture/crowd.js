'use strict';
// Thousands of clients at once, which make a Redis slow but cost it no connection. Usage: crowd.js ROUTE.
//
// They connect and ask for INFO as ioredis does. Then all ask for it at the same moment, and then all read a large hash.

const { once } = require('node:events');
const fs = require('node:fs');
const { createSecureContext } = require('node:tls');
const { connect } = require('./client');
const { report, targetOf } = require('./reports');
const { dial, encode } = require('./socket');

/** @typedef {import('node:tls').TLSSocket} Stream */

const CLIENTS = 2000;
const FIELDS = 3000;
const READING_MS = 6000;
// As many as the kernel queues for a server. More would only wait for TCP to repeat their first packet.
const CONNECTING = 500;
// To check the certificates would take more processor time than the server needs for the handshakes.
const UNCHECKED = { secureContext: createSecureContext({ ca: [] }), rejectUnauthorized: false };
const LOGIN = encode([['AUTH', process.env.PASSWORD]]);
// The second reply marks the end of the first.
const INFO = encode([['INFO'], ['PING']]);
const READ = encode([['HGETALL', 'crowded'], ['PING']]);
const PONG = '+PONG\r\n';

const route = Number(process.argv[2]) || process.argv[2];
/** @type {Map<string, number>} How many calls have met each failure. */
const failures = new Map();

/** @type {(error: Error) => undefined} */
const fail = ({ message }) => void failures.set(message, (failures.get(message) ?? 0) + 1);

/**
 * Sends a command, and waits for a reply that begins and ends like this. To parse it would cost more than the server spends.
 * @type {(stream: Stream, command: string, first: string, last: string) => Promise<void>}
 */
function call(stream, command, first, last) {
  return new Promise((resolve, reject) => {
    let tail;
    const onEnd = () => reject(stream.errored ?? new Error('the connection was closed'));
    const onData = (bytes) => {
      if (tail === undefined && bytes.toString('latin1', 0, 1) !== first) reject(new Error(bytes.toString('latin1', 0, 80)));
      tail = ((tail ?? '') + bytes.subarray(-last.length).toString('latin1')).slice(-last.length);
      if (tail === last) resolve(void stream.off('data', onData).off('end', onEnd).off('close', onEnd));
    };
    if (stream.readable) stream.on('data', onData).on('end', onEnd).on('close', onEnd).write(command);
    else onEnd();
  });
}

/** @returns {Promise<Stream>} */
async function arrive() {
  const stream = dial(route, UNCHECKED).on('error', () => {});
  await once(stream, 'secureConnect');
  await call(stream, LOGIN, '+', 'OK\r\n');
  await call(stream, INFO, '$', PONG);
  return stream;
}

/** @returns {Promise<void>} */
async function main() {
  const fields = Array.from({ length: FIELDS }, (_, nth) => [`field:${nth}`, 'value']);
  await connect(route).hset('crowded', fields.flat());
  fs.writeFileSync(process.env.CROWD, '');
  const streams = [];
  await Promise.all(Array.from({ length: CONNECTING }, async () => {
    for (let nth = 0; nth < CLIENTS / CONNECTING; nth++) await arrive().then((stream) => streams.push(stream), fail);
  }));
  console.log(new Date().toISOString(), `${streams.length} have connected`);
  await Promise.all(streams.map((stream) => call(stream, INFO, '$', PONG).catch(fail)));
  console.log(new Date().toISOString(), 'they begin to read');
  const end = performance.now() + READING_MS;
  const read = async (stream) => {
    while (performance.now() < end) await call(stream, READ, '*', PONG);
  };
  await Promise.all(streams.map((stream) => read(stream).catch(fail)));
  for (const [text, count] of failures) report(`crowd@${route}`, 'unreachable', targetOf(route), `for ${count} calls: ${text}`);
  fs.rmSync(process.env.CROWD);
  process.exit(0);
}

main();

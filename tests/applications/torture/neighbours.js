'use strict';
// Clients of a calm day that share a database but no key, so none may change the result of another.
// Usage: neighbours.js fenced|plain, for the kind of locks that the server has.

const { ROUTES, isStopped, pause } = require('./reports');
const { Socket } = require('./socket');

/** @typedef {import('./socket').Command} Command */
/** @typedef {import('./socket').Reply} Reply */

// With three keys for each number, the neighbour goes through up to 3,000 keys a second.
const NUMBERS_PER_ROUND = 150;
const ROUND_MS = 150;
const SHORT_TTL_MS = 100;
const LONG_TTL_MS = 10000;
// A creator nearly always watches a key, so every transfer of leadership meets a WATCH.
const WATCH_MS = 300;

let lastNumber = 0;

/** @type {Record<string, (key: string) => Command[]>} */
const locks = {
  fenced: (key) => [['LOCK.ACQUIRE', key, 'neighbour', LONG_TTL_MS], ['LOCK.RELEASE', key, 'neighbour']],
  plain: (key) => [['SET', key, 'neighbour', 'NX', 'PX', LONG_TTL_MS], ['DEL', key]],
};

/**
 * Returns the replies. If one is missing or is an error, it reports that, ends the connection and returns undefined.
 * @type {(socket: Socket, commands: Command[]) => Promise<Reply[] | undefined>}
 */
async function ask(socket, commands) {
  socket.send(commands);
  const replies = await socket.take(commands.length);
  const error = replies.find((reply) => reply instanceof Error);
  if (!error && replies.length === commands.length) return replies;
  if (error) {
    socket.report('refused', error.message);
    socket.close();
  } else {
    socket.reportBroken();
  }
  return undefined;
}

/** @typedef {(socket: Socket) => Promise<boolean>} Round Returns whether the connection is still open. */

/** @type {Round} */
async function churnKeys(socket) {
  const commands = Array.from({ length: NUMBERS_PER_ROUND }, () => ++lastNumber).flatMap((number) => [
    ['SET', `neighbour:expiring:${number}`, 'v', 'PX', SHORT_TTL_MS],
    ['SET', `neighbour:deleted:${number}`, 'v'],
    ['DEL', `neighbour:deleted:${number}`],
    ...locks[process.argv[2]](`neighbour:locked:${number}`),
  ]);
  const [replies] = await Promise.all([ask(socket, commands), pause(ROUND_MS)]);
  if (!replies) return false;
  socket.report('churned', new Set(commands.map(([, key]) => key)).size);
  return true;
}

/**
 * Creates a key as arq queues a job. It never retries, because a nil means that somebody else has created the key.
 * @type {Round}
 */
async function createKey(socket) {
  const key = `created:${++lastNumber}`;
  if (!await ask(socket, [['WATCH', key], ['EXISTS', key]])) return false;
  await pause(WATCH_MS);
  const replies = await ask(socket, [['MULTI'], ['SET', key, 'v', 'NX', 'PX', LONG_TTL_MS], ['EXEC']]);
  if (!replies) return false;
  const results = replies.at(-1);
  if (results === null) socket.report('aborted', key);
  else if (results[0] === 'OK') socket.report('created');
  else socket.report('fault', `creating ${key} has returned ${results[0]}`);
  return true;
}

/** @type {(role: string, route: import('./reports').Route, round: Round) => Promise<void>} */
async function repeat(role, route, round) {
  while (!isStopped()) {
    const socket = await Socket.open(role, route);
    // A node that serves this read has caught up. Before, a snapshot could hide from it what has happened to a key.
    let isOpen = Boolean(socket && await ask(socket, [['EXISTS', 'ledger']]));
    while (isOpen && !isStopped()) isOpen = await round(socket);
    await pause(500);
  }
}

Promise.all([
  repeat('neighbour', 'proxy', churnKeys),
  ...ROUTES.map((route) => repeat('creator', route, createKey)),
]).then(() => process.exit(0));

'use strict';
// Clients that are not well-behaved, but work with Redis. Each habit runs behind the proxy and directly.

const { setTimeout: sleep } = require('node:timers/promises');
const { Client } = require('./client');
const { fold, listOf } = require('./imports');
const { ROUTES, choose, isCrowded, isStopped, pause, rest } = require('./reports');
const { Socket } = require('./socket');
const { churn } = require('./subscriptions');

/** @typedef {import('./reports').Route} Route */
/** @typedef {import('./socket').Command} Command */
/** @typedef {import('./socket').Reply} Reply */

// More than the 2,048 unanswered commands after which a node stops reading from a connection.
const IMPORT_COMMANDS = 3000;
// More than the kernel buffers for a client that does not read.
const SLOW_READS = 80;
const DOCUMENT = 'x'.repeat(40000);
const SLOW_READ_MS = 1500;
// Longer than an impatient client waits, and far from the 5 s after which others get BUSY.
const SLOW_SCRIPT_MS = 1300;
const SPEEDS_KEPT = 6;
const SLOW_PUSH = "for _ = 1, tonumber(ARGV[2]) do end return redis.call('RPUSH', KEYS[1], ARGV[1])";

let lastId = 0;
let lastImported = 0;
let scriptSteps = 30e6;
/** @type {number[]} The steps per millisecond of the latest scripts. */
let scriptSpeeds = [];

/** @type {(socket: Socket, shape: string) => string} */
function beginWrite(socket, shape) {
  const id = `h${++lastId}`;
  socket.report('write ledger', id, shape);
  return id;
}

/**
 * Reads the replies of a call, reports how it has ended, and closes the connection.
 * @type {(socket: Socket, count: number) => Promise<Reply[] | undefined>}
 */
async function finish(socket, count) {
  const replies = await socket.take(count);
  const errors = replies.filter((reply) => reply instanceof Error);
  if (replies.length < count && errors.length === 0) {
    socket.reportBroken();
    socket.report('unanswered', `after ${replies.length} of ${count} replies`);
    return undefined;
  }
  // The last command is the one that counts, so the call is refused only if that one is.
  const last = replies[count - 1];
  if (last instanceof Error) socket.report('error', last.message);
  else if (errors.length > 0) socket.report('partly', errors[0].message);
  else socket.report('ok', last);
  socket.close();
  return errors.length === 0 ? replies : undefined;
}

/** @type {(socket: Socket, commands: Command[]) => Promise<void>} */
async function sendAndClose(socket, commands) {
  if (await socket.send(commands)) {
    socket.report('sent');
    socket.close();
  } else {
    socket.reportBroken();
  }
  socket.report('unanswered', 'it has not waited');
}

/** @type {(socket: Socket, commands: Command[]) => Promise<void>} */
async function sendAndHalfClose(socket, commands) {
  if (await socket.send(commands)) socket.report('sent');
  socket.halfClose();
}

/** @type {(socket: Socket, route: Route, shape: string) => Command[]} */
function beginImport(socket, route, shape) {
  const first = lastImported + 1;
  lastImported += IMPORT_COMMANDS;
  socket.report('import', `${first}-${lastImported}`, shape);
  return Array.from({ length: IMPORT_COMMANDS }, (_, nth) => ['RPUSH', listOf(route), first + nth]);
}

/** @typedef {(socket: Socket, route: Route) => Promise<unknown>} Habit */

/** @type {Habit[]} */
const singleCommands = [
  (socket) => sendAndClose(socket, [['RPUSH', 'ledger', beginWrite(socket, 'closed')]]),
  async (socket) => {
    await sendAndHalfClose(socket, [['RPUSH', 'ledger', beginWrite(socket, 'half-closed')]]);
    await finish(socket, 1);
  },
];

/** @type {Habit[]} */
const imports = [
  async (socket, route) => {
    await sendAndHalfClose(socket, beginImport(socket, route, 'half-closed'));
    await finish(socket, IMPORT_COMMANDS);
  },
  (socket, route) => sendAndClose(socket, [['CLIENT', 'REPLY', 'OFF'], ...beginImport(socket, route, 'without-replies')]),
  async (socket, route) => {
    socket.send(beginImport(socket, route, 'pipelined'));
    await finish(socket, IMPORT_COMMANDS);
  },
];

/** @type {Habit} */
async function readSlowly(socket) {
  const reads = Array(SLOW_READS).fill(['GET', 'slow-document']);
  socket.send([...reads, ['RPUSH', 'ledger', beginWrite(socket, 'read-slowly')]]);
  const { stream } = socket;
  // It reads nothing at first, and then one piece at a time.
  stream.pause().on('data', () => sleep(10, stream.pause()).then(() => stream.resume()));
  await sleep(SLOW_READ_MS);
  stream.resume();
  const replies = await finish(socket, SLOW_READS + 1);
  if (replies?.slice(0, -1).some((reply) => reply !== DOCUMENT)) socket.report('fault', 'read a wrong document');
}

/** @type {Habit} */
async function runSlowScript(socket) {
  // Beside a crowd it could take so long that others get BUSY, in Redis too.
  if (isCrowded()) return socket.close();
  const began = performance.now();
  await sendAndHalfClose(socket, [['EVAL', SLOW_PUSH, 1, 'ledger', beginWrite(socket, 'slow-script'), scriptSteps]]);
  if (!await finish(socket, 1)) return undefined;
  // The clock stands still in a script, so its length follows from earlier ones. On a busy machine their speeds differ
  // fourfold, and a script that was sized by a lucky one would give others BUSY.
  scriptSpeeds = [scriptSteps / (performance.now() - began), ...scriptSpeeds].slice(0, SPEEDS_KEPT);
  scriptSteps = Math.ceil(SLOW_SCRIPT_MS * Math.min(...scriptSpeeds));
}

/**
 * Opens one connection after the other, and takes the habits in turn. Each is used behind the proxy and then directly.
 * @type {(role: string, habits: Habit[], wait: () => Promise<void>) => Promise<void>}
 */
async function alternate(role, habits, wait) {
  for (let turn = 0; !isStopped();) {
    const route = turn % 2 === 0 ? 'proxy' : choose(ROUTES.slice(1));
    const socket = await Socket.open(role, route);
    if (socket) await habits[Math.floor(turn++ / 2) % habits.length](socket, route);
    await wait();
  }
}

/** @type {(role: string, route: Route, habit: Habit) => Promise<void>} */
async function repeat(role, route, habit) {
  while (!isStopped()) {
    const socket = await Socket.open(role, route);
    await (socket ? habit(socket, route).then(() => rest(1500)) : pause(500));
  }
}

/**
 * Reads by every route as soon as a write by this one is acknowledged.
 * @type {(route: Route) => Promise<void>}
 */
async function writeAndRead(route) {
  const writer = new Client('author', route);
  const idle = new Set(ROUTES.map((other) => new Client(`reader-of-${route}`, other)));
  while (!isStopped()) {
    const id = `h${++lastId}`;
    await writer.call(`write ledger ${id} plain`, (redis) => redis.rpush('ledger', id));
    for (const reader of [...idle]) {
      idle.delete(reader);
      reader.call('read ledger', (redis) => redis.llen('ledger')).then(() => idle.add(reader));
    }
    await rest(1500);
  }
}

/** @type {(averageMs: number) => () => Promise<void>} */
const pauseUnlessStopped = (averageMs) => async () => {
  for (let left = averageMs; left > 0 && !isStopped(); left -= 500) await pause(500);
};

/** @returns {Promise<void>} */
async function main() {
  const { redis } = new Client('sweeper', 'proxy');
  while (!(await redis.set('slow-document', DOCUMENT).catch(() => null))) await pause(200);
  setInterval(() => fold(redis).catch(() => {}), 3000);
  await Promise.all([
    alternate('importer', imports, pauseUnlessStopped(3000)),
    alternate('slow-reader', [readSlowly], pauseUnlessStopped(5000)),
    alternate('slow-script', [runSlowScript], pauseUnlessStopped(10000)),
    ...ROUTES.flatMap((route) => [
      ...singleCommands.map((habit, nth) => repeat(`visitor-${nth}`, route, habit)),
      writeAndRead(route),
      churn(route, pauseUnlessStopped(8000)),
    ]),
  ]);
  process.exit(0);
}

main();

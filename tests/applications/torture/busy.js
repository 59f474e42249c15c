'use strict';
// A client that keeps writing whether or not it gets replies, as the shared connection of a web server does. It has no
// timeout, so it is still there when a cut link heals. These clients have a process of their own, so that the work of
// others cannot make a reply seem late.

const { setTimeout: sleep } = require('node:timers/promises');
const { ROUTES, isStopped, pause } = require('./reports');
const { Socket } = require('./socket');

const INTERVAL_MS = 100;
const WRITES = Array(10).fill(['SET', 'busy', 'x'.repeat(1000)]);
// Beyond this backlog of 30 s it only pings, because more would fill the small memory of the nodes.
const UNANSWERED_MAX = 3000;
const REPORT_INTERVAL_MS = 250;

/** @type {(socket: Socket) => Promise<void>} */
async function keepSending(socket) {
  let unanswered = 0;
  socket.stream.setTimeout(0);
  const sender = setInterval(() => {
    // What piled up here during a cut would arrive at once, and could give other clients OOM.
    if (socket.stream.writableLength > 0) return;
    const commands = unanswered < UNANSWERED_MAX ? WRITES : [['PING']];
    unanswered += commands.length;
    socket.send(commands);
  }, INTERVAL_MS);
  while (socket.isOpen && !isStopped()) {
    socket.report('await');
    const replies = await socket.take(Math.max(1, socket.replies.length));
    unanswered -= replies.length;
    const error = replies.find((reply) => reply instanceof Error);
    if (error) socket.report('error', error.message);
    else socket.report(replies.length > 0 ? 'ok' : 'unanswered');
    await Promise.race([sleep(REPORT_INTERVAL_MS), socket.ended]);
  }
  clearInterval(sender);
  if (socket.isOpen) socket.close();
  else socket.reportBroken();
}

/** @type {(route: import('./reports').Route) => Promise<void>} */
async function stayConnected(route) {
  while (!isStopped()) {
    const socket = await Socket.open('busy', route);
    if (socket) await keepSending(socket);
    await pause(500);
  }
}

Promise.all(ROUTES.map(stayConnected)).then(() => process.exit(0));

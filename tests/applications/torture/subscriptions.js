'use strict';
// One connection that carries thousands of subscriptions, which come and go in waves, as those of Celery's results do.

const { setTimeout: sleep } = require('node:timers/promises');
const { Client } = require('./client');
const { ROUTES, isStopped, pause } = require('./reports');
const { Socket } = require('./socket');

/** @typedef {import('./reports').Route} Route */

const WAVE_CHANNELS = 1000;
const WAVES_KEPT = 2;
// A SUBSCRIBE must be in force after a second. That is counted in writes, which also wait for a busy server.
const PACES = 8;
const PACE_MS = 130;
// After so many steps of 100 ms it unsubscribes, although a message is missing.
const WAITS_MAX = 50;

let lastWave = 0;
let lastId = 0;

class Subscriber {
  /** @param {Socket} socket */
  constructor(socket) {
    this.socket = socket;
    /** @type {string[][]} The channels of each wave, from the oldest to the newest. */
    this.waves = [];
    /** @type {string[]} The confirmations that are due, in order. */
    this.due = [];
    /** @type {Set<string>} */
    this.heard = new Set();
    this.listening = this.listen();
  }

  /** Only the last channel of each wave is reported, and gets messages. @returns {Promise<void>} */
  async listen() {
    const { socket } = this;
    for (let reply; (reply = await socket.next()) !== undefined;) {
      if (reply instanceof Error) {
        socket.report('refused', reply.message);
        return socket.close();
      }
      const [kind, channel, id] = reply;
      if (kind === 'message') {
        this.heard.add(id);
        socket.report('heard', channel, id);
      } else if (`${kind} ${channel}` !== this.due.shift()) {
        socket.report('fault', `got the confirmation "${kind} ${channel}" out of turn`);
        return socket.close();
      } else if (channel.endsWith(`:${WAVE_CHANNELS}`)) {
        socket.report(`${kind}d`, channel);
      }
    }
    return socket.reportBroken();
  }

  /** Ends the oldest wave and begins one, in one write. @returns {string} The last of the new channels. */
  sendWave() {
    const wave = ++lastWave;
    const channels = Array.from({ length: WAVE_CHANNELS }, (_, nth) => `wave:${wave}:${nth + 1}`);
    const old = this.waves.push(channels) > WAVES_KEPT ? this.waves.shift() : [];
    const commands = [...old.map((channel) => ['unsubscribe', channel]), ...channels.map((channel) => ['subscribe', channel])];
    this.due.push(...commands.map((command) => command.join(' ')));
    this.socket.report('subscribe', channels.at(-1));
    this.socket.send(commands);
    return channels.at(-1);
  }

  /** @param {() => boolean} isDone @param {number} steps @returns {Promise<void>} */
  async waitUntil(isDone, steps = Infinity) {
    for (let step = 0; step < steps && this.socket.isOpen && !isDone(); step++) await sleep(100);
  }
}

/** @type {(publisher: Client, channel: string, subscriber: Socket) => Promise<string>} */
async function publish(publisher, channel, { stream }) {
  const id = `w${++lastId}`;
  // While the publisher waits for its own node, the subscriber is rightly silent.
  const { timeout } = stream;
  stream.setTimeout(0);
  await publisher.call(`publish ${channel} ${id}`, (redis) => redis.publish(channel, id));
  stream.setTimeout(timeout);
  return id;
}

/** @type {(route: Route, wait: () => Promise<void>) => Promise<void>} */
async function churn(route, wait) {
  const pacer = new Client('pacer', route);
  const publisher = new Client('wave-publisher', ROUTES.at(ROUTES.indexOf(route) - 1), { maxRetriesPerRequest: 0 });
  while (!isStopped()) {
    const socket = await Socket.open('wave-subscriber', route);
    const subscriber = socket && new Subscriber(socket);
    while (socket?.isOpen && !isStopped()) {
      const channel = subscriber.sendWave();
      for (let pace = 0; pace < PACES; pace++) await pacer.redis.incr('paces').catch(() => {}).then(() => sleep(PACE_MS));
      await publish(publisher, channel, socket);
      await subscriber.waitUntil(() => subscriber.due.length === 0);
      // The second message shows the gap if the first is missed.
      const id = await publish(publisher, channel, socket);
      await subscriber.waitUntil(() => subscriber.heard.delete(id), WAITS_MAX);
      await wait();
    }
    await pause(500);
  }
}

module.exports = { churn };

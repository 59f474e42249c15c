'use strict';
// Clients take random locks with one script and release them with another. The first returns the lock's
// counter and the second stores it plus one, so two holders at once would lose a count.

const assert = require('node:assert/strict');
const { once } = require('node:events');
const net = require('node:net');
const { Redis } = require('ioredis');
const { fail, serve } = require('./turns.js');

const CLIENTS = 50;
const LOCKS = 1000;
const REFUSED = -1;
const ACQUIRE = `
if not redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', 60000) then return ${REFUSED} end
return tonumber(redis.call('get', KEYS[2]) or 0)`;
const RELEASE = `
if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end
redis.call('set', KEYS[2], ARGV[2])
return redis.call('del', KEYS[1])`;

/**
 * Opens a connection for commands with integer replies. A library would take more processor time than the servers.
 * @param {string} host
 * @param {number} port
 * @returns {Promise<{ call: (...words: string[]) => Promise<number>, close: () => void }>}
 */
async function connect(host, port) {
  const socket = net.connect({ host, port, noDelay: true }).setEncoding('latin1');
  socket.on('error', fail).on('end', () => fail('the server closed a connection'));
  await once(socket, 'connect');
  /** @type {(reply: number) => void} */
  let answer = fail;
  let received = '';
  socket.on('data', (text) => {
    received += text;
    if (!received.endsWith('\r\n')) return;
    if (received[0] !== ':') fail(`unexpected reply: ${received}`);
    answer(Number(received.slice(1)));
    received = '';
  });
  return {
    call: (...words) => new Promise((resolve) => {
      answer = resolve;
      socket.write(`*${words.length}\r\n${words.map((word) => `$${word.length}\r\n${word}\r\n`).join('')}`);
    }),
    close: () => socket.destroy(),
  };
}

/**
 * @param {string} host
 * @param {number} port
 * @returns {Promise<import('./turns.js').Turn>}
 */
async function prepare(host, port) {
  const redis = new Redis({ host, port }).on('error', fail);
  const [acquire, release] = (await Promise.all([ACQUIRE, RELEASE].map((text) => redis.script('LOAD', text)))).map(String);
  const clients = await Promise.all(Array.from({ length: CLIENTS }, () => connect(host, port)));
  const held = Array.from({ length: LOCKS }, () => 0);

  return {
    async run(deadlineMs) {
      await Promise.all(clients.map(async ({ call }, number) => {
        do {
          const lock = Math.floor(Math.random() * LOCKS);
          const words = ['2', `lock:${lock}`, `counter:${lock}`, `client:${number}`];
          const counter = await call('EVALSHA', acquire, ...words);
          if (counter === REFUSED) continue;
          assert.equal(await call('EVALSHA', release, ...words, String(counter + 1)), 1, 'a held lock was lost');
          held[lock] += 1;
        } while (performance.now() < deadlineMs);
      }));
      return held.reduce((sum, count) => sum + count);
    },

    async check() {
      const counters = await redis.mget(held.map((_, lock) => `counter:${lock}`));
      held.forEach((count, lock) =>
        assert.equal(Number(counters[lock]), count, `lock ${lock} was held ${count} times and counted ${counters[lock]}`));
      assert.equal(await redis.exists(held.map((_, lock) => `lock:${lock}`)), 0, 'a released lock still exists');
      for (const client of clients) client.close();
      await redis.quit();
    },
  };
}

serve(prepare).catch(fail);

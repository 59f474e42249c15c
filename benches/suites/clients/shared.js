'use strict';
// Tasks that share one ioredis connection, each with one operation under way. Usage: shared.js WORK TASKS.

const assert = require('node:assert/strict');
const { Redis } = require('ioredis');
const { credentials, fail, serve, waitAof } = require('./turns.js');

const KEYS = 1000;
// Nothing expires during a turn.
const TTL_MS = 600_000;
const RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";
const [workName, taskCount] = [process.argv[2], Number(process.argv[3])];

/**
 * @typedef {object} Work
 * @property {(task: number) => Promise<void>} operate
 * @property {() => Promise<void>} check
 */

/**
 * @typedef {object} Setting
 * @property {Redis} redis
 * @property {import('./turns.js').Variant} variant
 * @property {<T>(write: Promise<T>) => Promise<T>} durable Waits for a write, and for WAITAOF in that variant.
 */

/** @type {(count: number, prefix: string) => string[]} */
const names = (count, prefix) => Array.from({ length: count }, (_, number) => `${prefix}:${number}`);
/** @type {() => number} */
const randomKey = () => Math.floor(Math.random() * KEYS);

/** @type {(setting: Setting) => Promise<Work>} */
async function rateLimiter({ redis, durable }) {
  const keys = names(KEYS, 'rate');
  const counts = keys.map(() => 0);
  return {
    async operate() {
      const key = randomKey();
      const expected = (counts[key] += 1);
      const replies = await durable(redis.multi().incr(keys[key]).pexpire(keys[key], TTL_MS).exec());
      // One connection sends all transactions, so they run in the order of these calls.
      assert.equal(replies?.[0][1], expected);
      assert.equal(replies?.[1][1], 1);
    },
    async check() {
      assert.deepEqual((await redis.mget(keys)).map(Number), counts);
    },
  };
}

/** @type {(setting: Setting) => Promise<Work>} */
async function setAndPublish({ redis, durable }) {
  const keys = names(taskCount, 'state');
  const [sent, received] = [keys.map(() => 0), keys.map(() => 0)];
  const subscriber = redis.duplicate().on('error', fail);
  /** @type {() => void} */
  let onEnd;
  const ended = new Promise((resolve) => { onEnd = () => resolve(undefined); });
  subscriber.on('message', (/** @type {string} */ _, /** @type {string} */ message) => {
    if (message === 'end') return onEnd();
    const [task, version] = message.split(' ').map(Number);
    assert.equal(version, (received[task] += 1), 'a message is lost, repeated or out of order');
  });
  await subscriber.subscribe('changes');
  return {
    async operate(task) {
      const version = (sent[task] += 1);
      const [reply] = await durable(Promise.all([redis.set(keys[task], version), redis.publish('changes', `${task} ${version}`)]));
      assert.equal(reply, 'OK');
    },
    async check() {
      await Promise.all([redis.publish('changes', 'end'), ended]);
      assert.deepEqual(received, sent);
      assert.deepEqual((await redis.mget(keys)).map(Number), sent);
      subscriber.disconnect();
    },
  };
}

/** @type {(setting: Setting) => Promise<Work>} */
async function lock({ redis, variant, durable }) {
  const keys = names(taskCount, 'lock');
  const tokens = keys.map(() => 0);
  const release = String(await redis.script('LOAD', RELEASE));
  let owners = 0;
  return {
    async operate(task) {
      const [key, owner] = [keys[task], `owner:${(owners += 1)}`];
      if (variant === 'native') {
        const [token] = /** @type {number[]} */ (await redis.call('LOCK.ACQUIRE', key, owner, TTL_MS, 'BLOCK', TTL_MS));
        assert.ok(token > tokens[task], 'a fencing token did not grow');
        tokens[task] = token;
        assert.equal(await redis.call('LOCK.RELEASE', key, owner), 1);
      } else {
        assert.equal(await durable(redis.set(key, owner, 'PX', TTL_MS, 'NX')), 'OK');
        assert.equal(await durable(redis.evalsha(release, 1, key, owner)), 1);
      }
    },
    async check() {
      assert.equal(await redis.exists(keys), 0, 'a released lock still exists');
    },
  };
}

/** @type {(setting: Setting) => Promise<Work>} */
async function get({ redis }) {
  const [keys, values] = [names(KEYS, 'key'), names(KEYS, 'the value of')];
  await redis.mset(keys.flatMap((key, number) => [key, values[number]]));
  return {
    async operate() {
      const key = randomKey();
      assert.equal(await redis.get(keys[key]), values[key]);
    },
    async check() {
      assert.deepEqual(await redis.mget(keys), values);
    },
  };
}

/** @type {Record<string, (setting: Setting) => Promise<Work>>} */
const WORKS = { rateLimiter, setAndPublish, lock, get };

/**
 * @param {string} host
 * @param {number} port
 * @param {import('./turns.js').Variant} variant
 * @returns {Promise<import('./turns.js').Turn>}
 */
async function prepare(host, port, variant) {
  // After a reconnect ioredis would send commands again.
  const redis = new Redis({ host, port, ...credentials(variant), retryStrategy: () => fail('the server closed a connection') }).on('error', fail);
  /** @type {Setting['durable']} */
  const durable = (write) => (variant === 'waitaof' ? write.then((reply) => waitAof(redis).then(() => reply)) : write);
  await redis.ping();
  const work = await WORKS[workName]({ redis, variant, durable });
  return {
    async run(deadlineMs) {
      let operations = 0;
      await Promise.all(Array.from({ length: taskCount }, async (_, task) => {
        do {
          await work.operate(task);
          operations += 1;
        } while (performance.now() < deadlineMs);
      }));
      return operations;
    },

    async check() {
      await work.check();
      redis.disconnect();
    },
  };
}

serve(prepare).catch(fail);

'use strict';
// What an application needs around its locks: tests, metrics, names, its own clients, and rotating passwords.

const assert = require('node:assert/strict');
const { once: nextEvent } = require('node:events');
const { readFileSync } = require('node:fs');
const { join } = require('node:path');
const { after, before, test } = require('node:test');
const { setTimeout: sleep } = require('node:timers/promises');
const { inspect } = require('node:util');
const { compileFunction } = require('node:vm');

const { register } = require('@prometheus-io/client');
const Redis = require('ioredis');
const { createClient, createClientPool } = require('redis');

const { ConfigurationError, ExecutionError, LockLostError, Redlock, ResourceLockedError } = require('..');
const { binary, options, startServer, stopServers } = require('./servers.js');

const urls = [];
const patient = { nodeTimeout: 10000 };

before(async () => {
  while (binary && urls.length < 3) urls.push(`redis://127.0.0.1:${await startServer('--lock-quarantine', 'no')}`);
});
after(stopServers);

async function eventually(condition) {
  const end = Date.now() + 30000;
  while (!await condition()) {
    assert.ok(Date.now() < end, `never: ${condition}`);
    await sleep(10);
  }
}

async function connected(t, settings) {
  const client = await createClient(settings).connect();
  t.after(() => client.destroy());
  return client;
}

test('a routine notices at once what the simulator does', async () => {
  const locks = new Redlock([], { inMemory: true });
  const once = await locks.acquire(['once'], 600000);
  await assert.rejects(locks.using(['renewed'], 600000, async (signal) => {
    locks.simulator.advance(400000);
    assert.ok(once.remaining > 100000 && once.remaining < 200000);
    locks.simulator.advance(400000);
    assert.ok(once.remaining === 0 && !signal.aborted);
    await locks.acquire(['once'], 1000, { retryCount: 0 });
    locks.simulator.occupy('renewed');
    assert.ok(signal.aborted);
  }), LockLostError);
  const waiting = locks.acquire(['renewed'], 1000, { retryCount: -1, retryDelay: 5 });
  locks.simulator.takeAway('renewed');
  await waiting;
});

test('a simulated pause gives the warning, and an outage stops the renewals', async () => {
  const locks = new Redlock([], { inMemory: true });
  await assert.rejects(locks.using(['k'], 600000, async (signal, lock) => {
    locks.simulator.advance(400000);
    assert.ok(lock.remaining < 200000);
    await lock.ending(200000);
    locks.simulator.disconnect();
    await assert.rejects(locks.acquire(['other'], 1000), (error) => error.constructor === ExecutionError);
    locks.simulator.advance(400000);
    assert.ok(!signal.aborted);
    locks.simulator.advance(400000);
  }), LockLostError);
  locks.simulator.reconnect();
  await locks.acquire(['k'], 60000);
});

test('a hold of a hundred durations emits a warning', { timeout: 120000 }, async () => {
  const locks = new Redlock([], { inMemory: true });
  let message = '';
  // A busy machine loses so short a lock, which emits a warning too, and then gets a longer one.
  for (let duration = 15; !message.includes('"long" has been held for 100 times'); duration *= 2) {
    const warned = nextEvent(process, 'warning');
    await locks.using(['long'], duration, () => warned).catch((error) => assert.ok(error instanceof LockLostError));
    [{ message }] = await warned;
  }
});

test('the binding passes the kind of an error as its code', async () => {
  const { Client } = require('../redlock-client.node');
  const settings = { reportsEvents: false, withProvider: [] };
  assert.throws(() => new Client([], settings), { code: 'config', message: /^no nodes/ });
  const client = new Client([], { ...settings, inMemory: true });
  client.simulator().occupy('k');
  assert.equal((await client.lock(['k'], 1000, { retryDelay: 1 }).run(false)).code, 'locked');
});

test('events and counters show contention and loss', options, async () => {
  const events = [];
  const locks = new Redlock(urls, { ...patient, keyPrefix: 'app:', onEvent: (event) => events.push(event) });
  assert.throws(() => locks.simulator, ConfigurationError);
  await locks.using(['seen'], 60000, () => assert.rejects(locks.acquire(['seen'], 1000, { retryCount: 1 })));
  await assert.rejects(locks.using(['seen'], 1500, async () => {
    await locks.breakLock('seen');
    await eventually(() => events.at(-1).kind === 'lost');
  }), LockLostError);
  assert.deepEqual(events.map(({ kind }) => kind), ['acquired', 'failed', 'released', 'acquired', 'lost']);
  assert.ok(events.every(({ name }) => name === 'seen') && events[1].wait > 50 && events[2].hold > 50);
  assert.match(events[1].error, /held by another owner/);
  assert.partialDeepStrictEqual(locks.stats(), { acquired: 2, lost: 1, tooSlow: 0 });
});

test('the metrics of the README count', async () => {
  const readme = readFileSync(join(__dirname, '..', 'README.md'), 'utf8');
  const settings = { inMemory: true };
  const source = readme.split('```js\n').map((rest) => rest.split('```')[0]).find((block) => block.includes('Histogram'));
  compileFunction(source, ['require', 'exports'])(require, settings);
  await new Redlock([], settings).using(['orders:42'], 60000, async () => {});
  const metrics = await register.metrics();
  assert.ok(metrics.includes('lock_wait_seconds_count{lock="orders",outcome="acquired"} 1'));
  assert.ok(metrics.includes('lock_hold_seconds_count{lock="orders",outcome="released"} 1'));
});

test('attempts have the votes, and a contention error names the holder', options, async () => {
  const lock = await new Redlock(urls, patient).acquire(['voted'], 600000);
  await eventually(async () => (await lock.attempts.at(-1)).votesFor.size === 3);
  const granted = { membershipSize: 3, quorumSize: 2, votesFor: new Set(urls), votesAgainst: new Map() };
  assert.deepEqual(await Promise.all(lock.attempts), [granted]);

  const rival = new Redlock(urls, { ...patient, retryCount: 0 });
  const refusal = () => rival.acquire(['voted'], 1000).catch((error) => error);
  const refused = await Promise.all((await refusal()).attempts);
  assert.deepEqual(refused.map(({ votesFor }) => votesFor.size), [0]);
  assert.ok(urls.every((url) => refused[0].votesAgainst.get(url) instanceof ResourceLockedError));
  assert.doesNotMatch(inspect(await refusal(), { depth: 9 }), /votesAgainst/);
  const { value, remaining } = await rival.holder('voted');
  assert.ok(value.endsWith(`:${process.pid}`) && remaining > 500000);
  // The look-up gives up after 250 ms.
  await eventually(async () => (await refusal()).message.includes(`("${value}", for another 5`));
});

test('it takes a client of node-redis, and the URLs of an application', options, async (t) => {
  const redis = await connected(t, { url: `${urls[0]}/3`, keyPrefix: 'app:', socket: { connectTimeout: 9000 } });
  const url = `${urls[0].replace('redis', 'valkey')}/3?connectTimeout=9000&family=4`;
  for (const [node, settings] of [[redis, {}], [url, { keyPrefix: 'app:', cluster: true }]]) {
    const locks = new Redlock([node], { ...patient, ...settings });
    assert.equal(await locks.using(['given'], 60000, () => redis.exists('given')), 1);
    await locks.quit();
  }
  assert.equal(await redis.ping(), 'PONG');
  const unknownTrust = createClient({ url: urls[0].replace('redis', 'rediss'), socket: { pfx: 'bundle' } });
  for (const node of [createClientPool({ url: urls[0] }), unknownTrust]) {
    assert.throws(() => new Redlock([node]), ConfigurationError);
  }
});

test('a held lock outlasts a rotation of the password', options, async (t) => {
  const url = `redis://127.0.0.1:${await startServer('--requirepass', 'admin')}`;
  const admin = await connected(t, { url, password: 'admin' });
  let password;
  const rotate = (next) => admin.aclSetUser('app', ['on', 'resetpass', `>${password = next}`, '~*', '+@all']);
  const credentials = async () => ({ username: 'app', password });
  const redis = createClient({ url, credentialsProvider: { type: 'async-credentials-provider', credentials } });
  for (const locks of [new Redlock([url], { ...patient, credentials }), new Redlock([redis], patient)]) {
    await rotate('first');
    await locks.using(['k'], 4000, async () => {
      await rotate('second');
      const renewals = locks.stats().extended;
      assert.ok(await admin.sendCommand(['CLIENT', 'KILL', 'USER', 'app']) > 0);
      await eventually(() => locks.stats().extended > renewals && locks.stats().connected > 1);
    });
  }
  const sealed = new Redlock([url], { ...patient, retryCount: 0, credentials: () => Promise.reject(new Error('sealed')) });
  await assert.rejects(sealed.acquire(['k'], 1000), /sealed/);
});

test('a lock outlasts a broken connection while its routine computes', options, async (t) => {
  const port = await startServer('--requirepass', 'admin');
  const url = `redis://127.0.0.1:${port}`;
  const admin = await connected(t, { url, password: 'admin' });
  await admin.aclSetUser('app', ['on', '>p@ss', '~*', '+@all']);
  const login = { username: 'app', password: 'p@ss' };
  const credentialsProvider = { type: 'async-credentials-provider', credentials: async () => login };
  const kinds = [{ url: url.replace('//', '//app:p%40ss@') }, { url, ...login }, { url, credentialsProvider }];
  for (const settings of kinds) {
    const locks = new Redlock([createClient(settings)], patient);
    await locks.using(['k'], 3000, async (signal, lock) => {
      await admin.sendCommand(['CLIENT', 'KILL', 'USER', 'app']);
      // Nothing is awaited, so JavaScript answers no question.
      while (locks.stats().connected < 2 && lock.remaining > 0) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
    });
  }
});

test('a client that has selected another database is refused', options, async (t) => {
  const url = `${urls[0]}/2`;
  const ioredis = new Redis(url);
  t.after(() => ioredis.disconnect());
  for (const redis of [await connected(t, { url }), ioredis]) {
    await redis.select(2);
    assert.equal(await new Redlock([redis], patient).using(['selected'], 60000, () => redis.exists('selected')), 1);
    const early = new Redlock([redis], patient);
    await redis.select(3);
    for (const locks of [early, new Redlock([redis], patient)]) {
      await assert.rejects(locks.acquire(['selected'], 1000), { name: 'ConfigurationError', message: /another database/ });
    }
  }
});

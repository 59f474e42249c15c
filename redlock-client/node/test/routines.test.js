'use strict';
// Routines that lose their lock, enter it again, or are decorated.

const assert = require('node:assert/strict');
const { once } = require('node:events');
const { connect } = require('node:net');
const { after, before, test } = require('node:test');
const { setTimeout: sleep } = require('node:timers/promises');

const { Redlock, LockLostError, ResourceLockedError } = require('..');
const { binary, options, startServer, stopServers } = require('./servers.js');

let redlock;

before(async () => {
  if (binary) redlock = new Redlock([`redis://127.0.0.1:${await startServer()}`], { nodeTimeout: 2000 });
});

after(stopServers);

/** A client of a server of its own, and a function that makes that server ignore writes. */
async function alone() {
  const port = await startServer();
  const cutOff = () => once(connect(port, '127.0.0.1').end('CLIENT PAUSE 60000 WRITE\r\n'), 'data');
  return { client: new Redlock([`redis://127.0.0.1:${port}`], { nodeTimeout: 500 }), cutOff };
}

test('a routine that is cut off hears of it at once', options, async () => {
  const { client, cutOff } = await alone();
  await assert.rejects(client.using(['k'], 1500, async (signal, lock) => {
    const warned = once(process, 'warning');
    await cutOff();
    assert.match((await warned)[0].message, /\["k"\] was lost/);
    assert.ok(signal.aborted);
    assert.throws(() => lock.token, LockLostError);
  }), LockLostError);
});

test('work that is done does not fail with its release', options, async () => {
  const { client, cutOff } = await alone();
  const lock = await client.acquire(['other'], 60000);
  const warned = once(process, 'warning');
  assert.equal(await client.using(['k'], 60000, () => cutOff().then(() => 7)), 7);
  assert.match((await warned)[0].message, /not confirmed/);
  await lock.release();
  assert.ok(lock.token > 0);
});

test('a routine enters its lock again, and the last one releases it', options, async () => {
  const settings = { reentrant: true, retryCount: 0 };
  const finished = new AbortController();
  let inner;
  const outerToken = await redlock.using(['again', 'more'], 5000, async (_, { token }) => {
    assert.equal(await redlock.using(['again'], 5000, settings, (_signal, lock) => lock.token), token);
    inner = redlock.using(['again'], 5000, settings, () => once(finished.signal, 'abort'));
    return token;
  });
  assert.equal((await redlock.holder('again')).token, outerToken);
  await assert.rejects(redlock.using(['again'], 5000, settings, () => {}), ResourceLockedError);
  finished.abort();
  await inner;
  assert.equal(await redlock.holder('again'), null);
});

test('a routine does not wait for itself, but can start its successor', options, async () => {
  const endless = { retryCount: -1 };
  let next;
  await redlock.using(['self'], 5000, async () => {
    await assert.rejects(redlock.using(['self'], 5000, endless, () => {}), /would wait for itself/);
    await assert.rejects(redlock.acquire(['self'], 5000, endless), /would wait for itself/);
    next = redlock.using(['self'], 5000, endless, () => 7);
  });
  assert.equal(await next, 7);
});

test('the decorator names and renews its lock', options, async () => {
  const decorate = redlock.synchronized((id) => `order:${id}`, 1000, { retryCount: -1 });
  const shop = {
    inside: 0,
    ship: decorate(async function ship(id) {
      this.inside += 1;
      await sleep(1200);
      assert.ok(await redlock.holder(`order:${id}`));
      this.inside -= 1;
      return this.inside;
    }),
  };
  assert.deepEqual(await Promise.all([shop.ship(1), shop.ship(1)]), [0, 0]);
  assert.equal(await decorate((id) => id + 1)(1), 2);
  assert.throws(() => decorate(function* generate() { yield; }), { name: 'ConfigurationError' });
});

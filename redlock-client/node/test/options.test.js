'use strict';
// The shortest hold, and classic keys.

const assert = require('node:assert/strict');
const { after, before, test } = require('node:test');

const { Redlock, ResourceLockedError, ConfigurationError } = require('..');
const { binary, options, startServer, stopServers } = require('./servers.js');

const urls = [];

before(async () => {
  if (binary) urls.push(`redis://127.0.0.1:${await startServer()}`);
});

after(stopServers);

test('a lock that is released early stays taken', options, async () => {
  const redlock = new Redlock(urls, { nodeTimeout: 2000 });
  await redlock.using(['long'], 5000, { atLeast: 600000 }, async () => {});
  await assert.rejects(redlock.acquire(['long'], 5000, { retryCount: 0 }), ResourceLockedError);

  const began = performance.now();
  await (await redlock.acquire(['short'], 600000, { atLeast: 500 })).release();
  await (await redlock.acquire(['short'], 5000, { retryCount: 100 })).release();
  assert.ok(performance.now() - began >= 500);
  await assert.rejects(redlock.acquire(['short'], 5000, { atLeast: -1 }), ConfigurationError);
});

test('a shortest hold implies a short wait, unless one is given', options, async () => {
  const redlock = new Redlock(urls, { nodeTimeout: 2000, atLeast: 1800 });
  await redlock.using(['once'], 5000, async () => {});
  await assert.rejects(redlock.using(['once'], 5000, async () => {}), ResourceLockedError);
  await redlock.using(['once'], 5000, { retryCount: 100 }, async () => {});
});

test('settings that would have no effect are refused', options, async () => {
  const refusal = (message) => ({ name: 'ConfigurationError', message });
  assert.throws(() => new Redlock(urls, { at_least: 5 }), refusal(/at_least is no setting.*atLeast/));
  const redlock = new Redlock(urls, { nodeTimeout: 2000, fenced: undefined });
  await assert.rejects(redlock.acquire(['k'], 5000, { at_least: 5 }), refusal(/at_least/));
  await assert.rejects(redlock.acquire(['k'], 5000, { reentrant: true }), refusal(/give it to using/));
  await assert.rejects(redlock.acquire(['k'], 5000, { permits: 2 }), refusal(/limit/));
  await assert.rejects(redlock.acquire(['k'], 5000, 3), refusal(/must be an object/));
  await assert.rejects(redlock.using(['k'], 5000, { classic: true }, () => {}), refusal(/give it to the constructor/));
  const lock = await redlock.acquire(['k'], 5000);
  await assert.rejects(redlock.release(lock, { atLeast: 5 }), refusal(/give it to acquire/));
  await redlock.release(lock, { retryCount: 0 });
});

test('a classic lock has no token, and excludes native ones', options, async () => {
  const classic = new Redlock(urls, { nodeTimeout: 2000, classic: true });
  const lock = await classic.acquire(['classic'], 60000);
  assert.equal(lock.token, null);
  const native = new Redlock(urls, { nodeTimeout: 2000, retryCount: 0 });
  await assert.rejects(native.acquire(['classic'], 5000), ResourceLockedError);
  await lock.release();
});

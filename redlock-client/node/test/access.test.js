'use strict';
// Waits that cannot succeed end, and long ones are logged.

const assert = require('node:assert/strict');
const { once } = require('node:events');
const { after, test } = require('node:test');

const { Redlock } = require('..');
const { freePort, options, startServer, stopServers } = require('./servers.js');

after(stopServers);

test('a wrong password ends a wait without a limit', options, async () => {
  const port = await startServer('--requirepass', 'secret');
  const redlock = new Redlock([`redis://:wrong@127.0.0.1:${port}`], { retryCount: -1 });
  await assert.rejects(redlock.acquire(['k'], 5000), { name: 'ExecutionError', message: /WRONGPASS/ });
});

test('a long wait for unreachable servers emits a warning', async () => {
  const url = `redis://127.0.0.1:${await freePort()}`;
  const controller = new AbortController();
  const waiting = new Redlock([url]).acquire(['k'], 5000, { retryCount: -1, signal: controller.signal });
  const [warning] = await once(process, 'warning');
  controller.abort();
  await assert.rejects(waiting, { name: 'AbortError' });
  assert.equal(warning.name, 'RedlockWarning');
  assert.ok(warning.message.includes(url), warning.message);
});

test('new servers count only together', options, async () => {
  const urls = [await startServer(), await startServer(), await freePort()].map((port) => `redis://127.0.0.1:${port}`);
  const settings = { nodeTimeout: 2000, retryCount: 0 };
  await new Redlock(urls.slice(0, 2), settings).acquire(['both'], 600000);
  await assert.rejects(new Redlock(urls, settings).acquire(['k'], 600000), /do not count for another \d+/);
});

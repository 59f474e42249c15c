'use strict';
// Tests against real servers: `HOLDFAST_SERVER_BIN=… npm test`. Without it they are skipped.

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const { once } = require('node:events');
const { readFileSync } = require('node:fs');
const { connect } = require('node:net');
const { join } = require('node:path');
const { after, before, test } = require('node:test');
const { setTimeout: sleep } = require('node:timers/promises');

const {
  Redlock, ResourceLockedError, ExecutionError, LockLostError, ConfigurationError,
} = require('..');
const { binary, options, startServer, stopServers } = require('./servers.js');

const urls = [];
let redlock;

before(async () => {
  if (!binary) return;
  // These count at once, as if they had run for long.
  for (let count = 0; count < 3; count += 1) urls.push(`redis://127.0.0.1:${await startServer('--lock-quarantine', 'no')}`);
  redlock = new Redlock(urls, { nodeTimeout: 2000 });
});

after(stopServers);

test('a lock excludes others, is extended and released', options, async () => {
  const lock = await redlock.acquire(['a', 'b'], 60000, { value: 'me' });
  assert.ok(lock.token > 0 && lock.remaining > 30000 && lock.expiration > Date.now());
  const holder = await redlock.holder('a');
  assert.deepEqual([holder.value, holder.waiters], ['me', 0]);
  await assert.rejects(redlock.acquire(['a'], 5000, { retryCount: 0 }), ResourceLockedError);
  await lock.extend(200000);
  assert.ok(lock.remaining > 100000);
  await lock.release();
  await assert.rejects(lock.release(), LockLostError);
  const next = await redlock.acquire(['a'], 5000);
  assert.ok(next.token > lock.token);
  assert.ok(Math.abs(Date.now() - (await redlock.holder('a')).since) < 60000);
  await next.release();
  assert.equal(await redlock.holder('a'), null);
});

test('using renews the lock, and aborts when it is lost', options, async () => {
  const result = await redlock.using(['u'], 1500, async (signal, lock) => {
    await sleep(3000);
    assert.ok(!signal.aborted && lock.remaining > 0);
    return 7;
  });
  assert.equal(result, 7);
  const lost = redlock.using(['u'], 1500, async (signal) => {
    // A renewal can notice the loss before breakLock returns.
    const aborted = new Promise((resolve) => { signal.addEventListener('abort', resolve); });
    await redlock.breakLock('u');
    await aborted;
    assert.ok(signal.error instanceof LockLostError);
  });
  await assert.rejects(lost, LockLostError);
});

test('a loss that nobody has noticed before the release is reported', options, async () => {
  // The first renewal would come much later.
  const lost = redlock.using(['v'], 60000, () => redlock.breakLock('v'));
  await assert.rejects(lost, LockLostError);
  // JavaScript is busy until after the loss, so the signal cannot be aborted.
  const busy = redlock.using(['v'], 60000, async () => {
    execFileSync(process.execPath, ['-e', `
      const { Redlock } = require(${JSON.stringify(join(__dirname, '..'))});
      const redlock = new Redlock(${JSON.stringify(urls)}, { nodeTimeout: 2000 });
      redlock.breakLock('v').then(() => process.exit());
    `]);
  });
  await assert.rejects(busy, LockLostError);
});

test('programs written for redlock work', options, async () => {
  const imported = await import('redlock-client');
  assert.equal(imported.default, Redlock);
  assert.equal(imported.LockLostError, LockLostError);
  const settings = {
    nodeTimeout: 2000, driftFactor: 0.01, retryJitter: 200, automaticExtensionThreshold: 500,
  };
  const other = new imported.default(urls, settings);
  const errors = [];
  other.on('error', (error) => errors.push(error));
  const lock = await other.acquire(['w'], 5000);
  assert.ok((await other.extend(lock, 60000)).remaining > 30000);
  await assert.rejects(other.acquire(['w'], 5000, { retryCount: 0 }), ResourceLockedError);
  assert.ok(errors.length === 1 && errors[0] instanceof ResourceLockedError);
  await other.quit();
  await assert.rejects(other.acquire(['w'], 5000), ExecutionError);
  await other.release(lock);
  assert.equal(await redlock.holder('w'), null);
});

test('tasks that wait are served one after the other', options, async () => {
  let total = 0;
  await Promise.all(Array.from({ length: 100 }, () => (
    redlock.using(['t'], 5000, { retryCount: -1 }, async () => {
      const seen = total;
      await sleep(1);
      total = seen + 1;
    })
  )));
  assert.equal(total, 100);
});

test('a signal ends the wait', options, async () => {
  const lock = await redlock.acquire(['s'], 60000);
  const signal = AbortSignal.timeout(100);
  const waiting = redlock.acquire(['s'], 60000, { retryCount: -1, signal });
  await assert.rejects(waiting, { name: 'TimeoutError' });
  await lock.release();
  // The servers may still grant the lock to the wait that has just ended, which then releases it.
  await (await redlock.acquire(['s'], 60000)).release();
});

test('errors say what is wrong', options, async () => {
  assert.throws(() => new Redlock(['http://a']), ConfigurationError);
  await assert.rejects(redlock.acquire(['a'], 1), ConfigurationError);
  const nobody = new Redlock(['redis://127.0.0.1:1'], { retryCount: 0 });
  await assert.rejects(nobody.acquire(['a'], 1000), (error) => (
    error instanceof ExecutionError && error.message.includes('redis://127.0.0.1:1')
  ));
});

test('work hears that its lock is about to end', options, async () => {
  const lock = await redlock.acquire(['ending'], 10000);
  await assert.rejects(lock.ending(-1), ConfigurationError);
  await lock.ending(9500);
  assert.ok(lock.remaining > 0 && lock.remaining <= 9500);
  await Promise.all([lock.ending(0), lock.release()]);
  await redlock.using(['ending'], 3000, async (_, held) => {
    assert.equal(await Promise.race([held.ending(1000), sleep(2200, 'renewed')]), 'renewed');
  });
});

test('a burst fails nobody', options, async () => {
  const client = new Redlock(urls, { retryCount: 0, nodeTimeout: 2000 });
  const take = async (_, number) => (await client.acquire([`burst:${number}`], 10000)).release();
  const results = await client.using(['burst'], 3000, async () => {
    // Local servers answer faster than JavaScript asks.
    for (const url of urls) {
      await once(connect(new URL(url).port, '127.0.0.1').end('CLIENT PAUSE 800\r\n'), 'data');
    }
    return Promise.allSettled(Array.from({ length: 3000 }, take));
  });
  assert.equal(results.find(({ reason }) => reason), undefined);
});

test('several resources get their turn', options, async () => {
  let [turns, done] = [0, false];
  const rivals = Array.from({ length: 3 }, async () => {
    const client = new Redlock(urls, { retryCount: -1 });
    for (; !done; turns += 1) await client.using(['turn:1'], 10000, () => sleep(20));
  });
  while (turns < 6) await sleep(10);
  const both = new Redlock(urls, { retryCount: 50 }).using(['turn:1', 'turn:2'], 10000, async (_, lock) => lock.token);
  assert.ok(await both.finally(() => { done = true; }) > 0);
  await Promise.all(rivals);
});

test('empty items are no nodes', options, async () => {
  const client = new Redlock(`${urls.join(', ')},`.split(','));
  assert.ok(await client.using(['listed'], 10000, async (_, lock) => lock.token) > 0);
});

test('the code in the README runs', options, async () => {
  const readme = readFileSync(join(__dirname, '..', 'README.md'), 'utf8');
  const blocks = readme.split('```js\n').slice(1).map((rest) => rest.split('```')[0]);
  assert.ok(blocks.length > 0);
  for (const block of blocks) {
    const code = block
      .replace("['redis://a', 'redis://b', 'redis://c']", `${JSON.stringify(urls)}, { nodeTimeout: 2000 }`);
    // Inside this package, its name leads to itself.
    const type = block.includes('require(') ? 'commonjs' : 'module';
    // The runner's variable would make the example's tests report to it instead of failing.
    const env = { ...process.env, NODE_TEST_CONTEXT: undefined };
    execFileSync(process.execPath, [`--input-type=${type}`], { input: code, cwd: join(__dirname, '..'), env });
  }
});

'use strict';
// Locks when objects, threads and processes end; odd settings; programs written for npm's redlock.

const assert = require('node:assert/strict');
const { execFile, execFileSync, spawnSync } = require('node:child_process');
const { mkdtempSync, readFileSync, rmSync, writeFileSync } = require('node:fs');
const { tmpdir } = require('node:os');
const { join } = require('node:path');
const { after, before, test } = require('node:test');
const { setTimeout: sleep } = require('node:timers/promises');
const { inspect, promisify } = require('node:util');

const { Redlock, ResourceLockedError, ExecutionError, ConfigurationError } = require('..');
const { binary, options, freePort, start, startServer, stopServers } = require('./servers.js');

let Redis;
try {
  Redis = require('ioredis');
} catch {
  // The tests that need it are skipped.
}
const withIoredis = { skip: options.skip || (!Redis && 'ioredis is not installed') };
const has = (program) => !spawnSync(program, ['--version']).error;
const directory = mkdtempSync(join(tmpdir(), 'redlock-node-'));
const EXIT_RUNS = Number(process.env.REDLOCK_EXIT_RUNS ?? 3);
let port;
let url;
let redlock;

before(async () => {
  if (!binary) return;
  port = await startServer();
  url = `redis://127.0.0.1:${port}`;
  redlock = new Redlock([url], { nodeTimeout: 10000 });
});

after(() => {
  stopServers();
  rmSync(directory, { recursive: true, force: true });
});

/** A program with its own `redlock`. */
function program(body) {
  return `
    const { Redlock } = require(${JSON.stringify(join(__dirname, '..'))});
    const redlock = new Redlock([${JSON.stringify(url)}], { nodeTimeout: 10000 });
    (async () => { ${body} })();
  `;
}

function run(source, variables = {}) {
  return promisify(execFile)(process.execPath, ['--expose-gc', '-e', source], { timeout: 60000, env: { ...process.env, ...variables } });
}

/** Runs `body` in a worker thread, and ends that when it posts a message. */
function inWorker(body) {
  const source = program(`const { parentPort } = require('node:worker_threads'); ${body}`);
  return `{
    const worker = new (require('node:worker_threads').Worker)(${JSON.stringify(source)}, { eval: true });
    await require('node:events').once(worker, 'message');
    await worker.terminate();
  }`;
}

function staysLocked(resource) {
  // A release would be on its way, and this wait would get the lock.
  const acquired = redlock.acquire([resource], 1000, { retryCount: 1, retryDelay: 200 });
  return assert.rejects(acquired, ResourceLockedError, resource);
}

/** A client of ioredis that connects only when it is used. */
function client(t, settings) {
  const made = new Redis({ host: '127.0.0.1', port, lazyConnect: true, ...settings });
  t.after(() => made.disconnect());
  return made;
}

test('a lock outlives its object, its thread and its process', options, async () => {
  const linger = 'await new Promise((resolve) => setTimeout(resolve, 200));';
  await run(program(`await redlock.acquire(['object'], 600000); gc(); ${linger}`));
  await staysLocked('object');
  await run(program("globalThis.lock = await redlock.acquire(['process'], 600000);"));
  await staysLocked('process');
  const once = (name) => inWorker(`await redlock.acquire(['${name}'], 600000); parentPort.postMessage(0);`);
  await run(`(async () => { ${once('only thread')} ${linger} })()`);
  await staysLocked('only thread');
  const using = inWorker(`await redlock.using(['using'], 600000, () => new Promise(() => {
    parentPort.postMessage(0);
  }));`);
  await run(program(`${once('thread')} ${using} ${linger}`));
  await staysLocked('thread');
  await staysLocked('using');
});

test('a thread that has ended neither renews nor waits', options, async () => {
  const holdsAndWaits = inWorker(`
    redlock.acquire(['awaited'], 600000, { retryCount: -1 });
    while ((await redlock.holder('awaited')).waiters === 0);
    await redlock.using(['renewed'], 1000, () => new Promise(() => { parentPort.postMessage(0); }));
  `);
  await run(program(`
    const lock = await redlock.acquire(['awaited'], 600000);
    ${holdsAndWaits}
    await lock.release();
    for (const name of ['renewed', 'awaited']) await redlock.acquire([name], 1000, { retryCount: 100 });
  `));
});

test('a program exits cleanly whatever it holds or awaits', options, async () => {
  for (let turn = 0; turn < EXIT_RUNS; turn += 1) {
    await run(program(`
      await redlock.using(['exit:${turn}'], 5000, async () => {
        redlock.acquire(['exit:${turn}'], 5000, { retryCount: -1 });
        for (let count = 0; count < 30; count += 1) redlock.holder('exit:${turn}');
        process.exit(0);
      });
    `));
  }
});

test('a count of retries that is too great for an integer has no limit', options, async () => {
  for (const retryCount of [Infinity, 2 ** 32, undefined]) {
    const lock = await redlock.acquire(['patient'], 60000);
    const waiting = redlock.acquire(['patient'], 60000, { retryCount, retryDelay: 10000 });
    let failure;
    waiting.catch((error) => { failure = error; });
    while (!failure && (await redlock.holder('patient')).waiters === 0) await sleep(5);
    await lock.release();
    await (await waiting).release();
  }
  for (const settings of [{ retryCount: NaN }, { limit: 2 ** 32 + 1 }, { limit: 2, permits: 1.5 }]) {
    await assert.rejects(redlock.acquire(['odd'], 1000, settings), ConfigurationError);
  }
});

test('contention is an ExecutionError, as in redlock', options, async () => {
  await redlock.acquire(['taken'], 60000);
  await assert.rejects(redlock.acquire(['taken'], 1000, { retryCount: 0 }), (error) => (
    error instanceof ExecutionError && error.name === 'ResourceLockedError' && Array.isArray(error.attempts)
  ));
});

test('a program for redlock runs with its clients of ioredis', withIoredis, async (t) => {
  const other = await startServer('--requirepass', 'p&ss/@');
  const redis = client(t, { port: other, password: 'p&ss/@', db: 3, keyPrefix: 'app:' });
  const locks = new Redlock([redis], { retryCount: 0, nodeTimeout: 10000 });
  const lock = await locks.acquire(['k'], 60000);
  assert.equal(await redis.exists('k'), 1);
  assert.ok(lock.redlock === locks && locks.clients.has(redis) && locks.settings.retryDelay === 200);
  assert.doesNotMatch(inspect([locks, lock], { depth: 9 }), /p&ss/);
  await assert.rejects(locks.acquire(['k'], 1000), { name: 'ExecutionError' });
  await locks.release(lock, { retryCount: 0 });
  await locks.quit();
  await assert.rejects(redis.ping());
});

test('a client from Sentinels names their master', withIoredis, async (t) => {
  if (!has('redis-server')) return t.skip('there is no redis-server to be the Sentinel');
  const [master, sentinel] = [await freePort(), await freePort()];
  const configuration = join(directory, 'sentinel.conf');
  writeFileSync(configuration, `port ${sentinel}\nbind 127.0.0.1\nrequirepass s&1\n`
    + `sentinel monitor main 127.0.0.1 ${master} 1\n`);
  await start('redis-server', ['--port', master, '--bind', '127.0.0.1'], master);
  await start('redis-server', [configuration, '--sentinel'], sentinel);
  const sentinels = [{ host: '127.0.0.1', port: sentinel }];
  const redis = client(t, { sentinels, name: 'main', sentinelPassword: 's&1', db: 2 });
  await assert.rejects(new Redlock([redis]).acquire(['k'], 60000), /bestEffort: true/);
  const lock = await new Redlock([redis], { bestEffort: true }).acquire(['k'], 60000);
  assert.equal(await client(t, { port: master, db: 2 }).get('k'), lock.value);
});

test('the settings of a client for TLS are used', withIoredis, async (t) => {
  if (!has('openssl')) return t.skip('there is no openssl to make certificates');
  const certify = (name, ...more) => execFileSync('openssl', [
    'req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256', '-nodes',
    '-keyout', `${name}.key`, '-out', `${name}.crt`, '-subj', `/CN=${name}`, ...more,
  ], { cwd: directory, stdio: 'ignore' });
  certify('ca');
  certify('node', '-CA', 'ca.crt', '-CAkey', 'ca.key',
    '-addext', 'subjectAltName=IP:127.0.0.1', '-addext', 'basicConstraints=CA:FALSE');
  const files = ['ca.crt', 'node.crt', 'node.key'].map((name) => join(directory, name));
  const secure = await freePort();
  const plain = await startServer('--tls-port', secure, '--tls-auth-clients', 'yes',
    '--tls-ca-cert-file', files[0], '--tls-cert-file', files[1], '--tls-key-file', files[2]);
  const [ca, cert, key] = files.map((file) => readFileSync(file));
  const locks = (tls) => new Redlock([client(t, { port: secure, tls })]);
  const lock = await locks({ ca: [ca], cert, key }).acquire(['k'], 60000);
  assert.ok(lock.token > 0);
  assert.equal(await client(t, { port: plain }).exists('k'), 1);
  await assert.rejects(async () => locks({ cert, key }).acquire(['other'], 1000, { retryCount: 0 }));
  await client(t, { port: plain }).config('SET', 'tls-auth-clients', 'optional');
  await run(program(`
    const Redis = require('ioredis');
    const tls = ${JSON.stringify({ cert: String(cert), key: String(key) })};
    const url = 'rediss://127.0.0.1:${secure}';
    for (const node of [url, new Redis(url, { lazyConnect: true }), new Redis(url, { tls, lazyConnect: true })]) {
      await new Redlock([node], { nodeTimeout: 10000 }).using(['trusted'], 60000, () => {});
    }
  `), { NODE_EXTRA_CA_CERTS: files[0] });
  // An authority turns TLS on, which the plain port does not speak.
  const withAuthority = new Redlock([`redis://127.0.0.1:${plain}`], { ca: String(ca), retryCount: 0 });
  await assert.rejects(withAuthority.acquire(['other'], 1000), /rediss:/);
});

test('what cannot be carried over from a client is refused', withIoredis, (t) => {
  for (const node of [
    client(t, { tls: { pfx: 'bundle' } }),
    client(t, { sentinels: [{ port: 1 }], name: 'main', role: 'slave' }),
    new Redis.Cluster([{ port: 1 }], { lazyConnect: true }),
    { options: {} },
  ]) {
    assert.throws(() => new Redlock([node]), ConfigurationError);
  }
});

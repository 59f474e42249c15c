'use strict';
// A steady load of BullMQ jobs, locks and a cache through every node. Ends at the first error.
// Usage: soak.js SECONDS SCALE PORT... Prints the numbers of operations as JSON.

const assert = require('node:assert/strict');
const { randomInt, randomUUID } = require('node:crypto');
const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require('bullmq');
const { Redis } = require('ioredis');
const { fail } = require('./turns.js');

// Per second and node, at a scale of 1.
const JOBS = 15;
const LOCKS = 20;
const CACHE_BATCHES = 20;
const CACHE_BATCH = 10;
// Many times what fits, so that most reads miss and are followed by a write.
const CACHE_KEYS = 200_000;

const [seconds, scale, ...ports] = process.argv.slice(2).map(Number);
const deadlineMs = performance.now() + seconds * 1000;
const counts = { jobs: 0, locks: 0, cache_reads: 0, cache_writes: 0 };
/** @type {Set<string>} Jobs that were added and have not run. */
const waiting = new Set();
/** @type {Map<string, bigint>} The last token of each lock. */
const tokens = new Map();

/**
 * @param {number} rate
 * @param {() => Promise<unknown>} step
 */
async function paced(rate, step) {
  while (performance.now() < deadlineMs) await Promise.all([step(), sleep(1000 / rate / scale)]);
}

/** @param {import('bullmq').Queue} queue */
async function addJob(queue) {
  const id = randomUUID();
  waiting.add(id);
  await queue.add('job', { id }, { removeOnComplete: 100, delay: randomInt(10) === 0 ? 200 : 0 });
}

/** @param {import('bullmq').Job<{ id: string }>} job */
async function runJob(job) {
  assert.ok(waiting.delete(job.data.id), `job ${job.id} ran twice`);
  counts.jobs += 1;
}

/** @param {import('ioredis').Redis} redis */
async function useLock(redis) {
  const [key, owner] = [`lock:${randomInt(4)}`, randomUUID()];
  const granted = await redis.call('LOCK.ACQUIRE', key, owner, 30_000, 'BLOCK', 20_000);
  assert.ok(Array.isArray(granted), `${key} was not granted`);
  assert.ok(BigInt(granted[0]) > (tokens.get(key) ?? 0n), `the token of ${key} did not grow`);
  tokens.set(key, BigInt(granted[0]));
  assert.equal(Number(await redis.call('LOCK.RELEASE', key, owner)), 1, `${key} was lost`);
  counts.locks += 1;
}

/** @param {import('ioredis').Redis} redis */
async function useCache(redis) {
  const key = `cache:${randomInt(CACHE_KEYS)}:`;
  const value = await redis.get(key);
  counts.cache_reads += 1;
  if (value !== null) return assert.ok(value.startsWith(key), `${key} has the value of another key`);
  await redis.set(key, key.padEnd(randomInt(500, 8000), '.'), 'PX', randomInt(1000, 120_000));
  counts.cache_writes += 1;
}

/** @param {number} port */
function load(port) {
  const connection = { host: '127.0.0.1', port, retryStrategy: () => fail(`port ${port} closed a connection`) };
  const queue = new Queue('soak', { connection }).on('error', fail);
  new Worker('soak', runJob, { connection, concurrency: 4 }).on('error', fail).on('failed', (_, error) => fail(error));
  const [locks, cache] = [0, 1].map(() => new Redis({ ...connection, stringNumbers: true }).on('error', fail));
  return [
    paced(JOBS, () => addJob(queue)),
    paced(LOCKS, () => useLock(locks)),
    paced(CACHE_BATCHES, () => Promise.all(Array.from({ length: CACHE_BATCH }, () => useCache(cache)))),
  ];
}

async function main() {
  await Promise.all(ports.flatMap(load));
  while (waiting.size > 0 && performance.now() < deadlineMs + 30_000) await sleep(100);
  assert.equal(waiting.size, 0, 'jobs were lost');
  console.log(JSON.stringify(counts));
  process.exit();
}

main().catch(fail);

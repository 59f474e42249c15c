'use strict';
// Three applications that count, take a lock, and add and run BullMQ jobs, and workers that fetch a backlog with BRPOP.
// They cannot tell which system they use.
// Usage: clients.js RECORD SERVICE SENTINEL... Prints "ready", reads the origin of its times, works until its
// input ends, and writes what it has seen to RECORD. record.py describes the fields. Nothing is judged here.

const assert = require('node:assert/strict');
const { once } = require('node:events');
const { writeFileSync } = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require('bullmq');
const { Redis } = require('ioredis');

// The pauses of each application between two requests. The load is light, so that no system is short of processors.
const WRITE_INTERVAL_MS = 50;
const READ_INTERVAL_MS = 200;
const JOB_INTERVAL_MS = 200;
const LOCK_INTERVAL_MS = 100;
// Every second job is due this much later. The others run at once, so they hardly depend on being stored.
const JOB_DELAY_MS = 3000;
// The BRPOP workers are always busy, as those of Sidekiq are with a backlog.
const LIST = 'queue:default';
const LIST_WORKERS = 20;
const LIST_JOB_MS = 100;
const LIST_BACKLOG = 200;
const LIST_BATCH = 25;
// BRPOP must end before its command times out.
const BLOCK_S = 0.5;
// A worker that closes still reads for this long, as is ioredis's default, because a job may be on its way.
const WORKER_DISCONNECT_TIMEOUT_MS = 2000;
const LOCK_TTL_MS = 3000;
const LOCK_WORK_MS = 1000;
// A holder relies on this part of the TTL, in case the server's clock runs faster than its own.
const LOCK_TRUSTED_SHARE = 0.98;
const COMMAND_TIMEOUT_MS = 1000;
// For connecting, and for the answer of a Sentinel.
const CONNECT_TIMEOUT_MS = 500;
const RETRY_MS = 100;
const START_TIMEOUT_MS = 60_000;
// BullMQ's defaults of 15 to 30 s would leave the jobs of an interrupted worker undone for longer than a run waits.
const WORKER_TIMERS = { lockDuration: 5000, stalledInterval: 2500, maxStalledCount: 100, runRetryDelay: 500, drainDelay: 1 };
const DRAIN_TIMEOUT_MS = 15_000;
// The errors after which a command has certainly not run.
const REFUSAL = /^(NOREPLICAS|READONLY|MASTERDOWN|LOADING|CLUSTERDOWN|TRYAGAIN|EXECABORT) /;
const RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";
/** @type {import('bullmq').JobType[]} */
const PENDING = ['waiting', 'active', 'delayed'];

/**
 * @typedef {object} Request
 * @property {number} id
 * @property {number} client
 * @property {number} call_s
 * @property {number} return_s
 * @property {'acknowledged' | 'refused' | 'unknown'} outcome
 * @property {number | null} value
 */

const [recordPath, service, ...addresses] = process.argv.slice(2);
const sentinels = addresses.map((address) => ({ host: address.split(':')[0], port: Number(address.split(':')[1]) }));
const seen = {
  increments: /** @type {Request[]} */ ([]),
  reads: /** @type {Request[]} */ ([]),
  jobs: /** @type {Request[]} */ ([]),
  list_jobs: /** @type {Request[]} */ ([]),
  holds: /** @type {{ call_s: number, return_s: number, until_s: number }[]} */ ([]),
  runs: /** @type {number[]} */ ([]),
};
let originNs = 0n;
let lastId = 0;
let jobCount = 0;
let isRunning = true;

const nowS = () => Number(process.hrtime.bigint() - originNs) / 1e9;
const ignore = () => {};

/**
 * ioredis gives up for good if a switch is announced while it asks for the primary. This makes a connection go on,
 * and also the duplicate on which a BullMQ worker blocks.
 * @param {Redis} redis
 * @returns {Redis}
 */
function persist(redis) {
  const duplicate = redis.duplicate.bind(redis);
  redis.duplicate = (options) => persist(duplicate(options));
  return redis.on('error', ignore).on('end', () => setTimeout(() => redis.connect().catch(ignore), RETRY_MS));
}

/**
 * Each application begins with the Sentinel of its own zone, and listens to all of them for a switch. ioredis
 * stays with the Sentinel that has last named a primary.
 * @param {number} client
 * @param {import('ioredis').RedisOptions} options
 */
function connect(client, options) {
  return persist(new Redis({
    name: service,
    sentinels: [...sentinels.slice(client), ...sentinels.slice(0, client)],
    failoverDetector: true,
    connectTimeout: CONNECT_TIMEOUT_MS,
    sentinelCommandTimeout: CONNECT_TIMEOUT_MS,
    disconnectTimeout: RETRY_MS,
    retryStrategy: () => RETRY_MS,
    sentinelRetryStrategy: () => RETRY_MS,
    sentinelReconnectStrategy: () => CONNECT_TIMEOUT_MS,
    reconnectOnError: (error) => REFUSAL.test(error.message),
    ...options,
  }));
}

/**
 * A connection that sends each command at most once, so that its replies say what the server has done.
 * @param {number} client
 * @param {import('ioredis').RedisOptions} options
 */
function connectWithoutRetries(client, options = {}) {
  return connect(client, {
    commandTimeout: COMMAND_TIMEOUT_MS, autoResendUnfulfilledCommands: false, enableOfflineQueue: false, ...options,
  });
}

/**
 * Sends one request once the connection is ready. After a timeout it asks the Sentinels for the primary again.
 * @param {number} client
 * @param {Redis} redis
 * @param {(id: number) => Promise<number | null>} send
 * @returns {Promise<Request>}
 */
async function request(client, redis, send) {
  // A connection that is closing still has the status ready.
  while (redis.status !== 'ready' || !redis.stream.writable) await new Promise((resolve) => redis.once('ready', resolve));
  const call = { id: (lastId += 1), client, call_s: nowS() };
  /** @type {() => void} */
  let onClose = ignore;
  /** @type {Promise<never>} Without this, a command on a closed connection waits for its timeout. */
  const closed = new Promise((_, reject) => { onClose = () => reject(new Error('the connection has closed')); });
  redis.once('close', onClose);
  try {
    const value = await Promise.race([send(call.id), closed]);
    return { ...call, return_s: nowS(), outcome: 'acknowledged', value };
  } catch (error) {
    if (redis.status === 'ready') redis.disconnect(true);
    const isRefused = error instanceof Error && REFUSAL.test(error.message);
    return { ...call, return_s: nowS(), outcome: isRefused ? 'refused' : 'unknown', value: null };
  } finally {
    redis.off('close', onClose);
  }
}

/**
 * The set says which increments the counter contains, so that a lost one cannot hide behind an unknown one.
 * @param {Redis} redis
 * @param {number} id
 */
async function increment(redis, id) {
  const replies = await redis.multi().incr('counter').sadd('counted', id).exec();
  assert.ok(replies?.every(([error]) => !error), 'a part of the transaction has failed');
  return Number(replies?.[0][1]);
}

/** @type {(redis: Redis) => Promise<number | null>} */
const readCounter = (redis) => redis.get('counter').then((value) => (value === null ? null : Number(value)));

/**
 * @param {number} client
 * @param {Redis} redis
 */
async function useLock(client, redis) {
  const { id, call_s, return_s, value } = await request(client, redis,
    async (owner) => Number(await redis.set('lock', owner, 'PX', LOCK_TTL_MS, 'NX') === 'OK'));
  if (!value) return;
  await sleep(LOCK_WORK_MS);
  const until_s = Math.min(nowS(), call_s + LOCK_TRUSTED_SHARE * LOCK_TTL_MS / 1000);
  if (until_s > return_s) seen.holds.push({ call_s, return_s, until_s });
  await request(client, redis, () => redis.eval(RELEASE, 1, 'lock', id).then(Number));
}

/**
 * BullMQ sends a command again after a reconnect. So the job has an id, and an error does not prove that it was not added.
 * @param {number} client
 * @param {Queue} queue
 */
async function addJob(client, queue) {
  const call = { id: (lastId += 1), client, call_s: nowS() };
  const options = { jobId: `job-${call.id}`, delay: (jobCount += 1) % 2 * JOB_DELAY_MS };
  /** @type {Request['outcome']} */
  const outcome = await queue.add('job', { id: call.id }, options).then(() => 'acknowledged', () => 'unknown');
  seen.jobs.push({ ...call, return_s: nowS(), outcome, value: null });
}

/**
 * Tops the backlog up. No push is sent twice, so only the server can repeat one of these jobs.
 * @param {number} client
 * @param {Redis} redis
 */
async function addListJobs(client, redis) {
  const { value: length } = await request(client, redis, () => redis.llen(LIST));
  if (length === null || length >= LIST_BACKLOG) return;
  const ids = Array.from({ length: LIST_BATCH }, () => (lastId += 1));
  const push = await request(client, redis, () => redis.lpush(LIST, ...ids));
  seen.list_jobs.push(...ids.map((id) => ({ ...push, id, value: null })));
}

/**
 * Fetches and runs jobs until the process ends. It has its own timeout, because that of ioredis discards a late job.
 * @param {number} client
 */
async function runListJobs(client) {
  const redis = connectWithoutRetries(client, { commandTimeout: undefined, disconnectTimeout: WORKER_DISCONNECT_TIMEOUT_MS });
  const fetchJob = () => redis.brpop(LIST, BLOCK_S).then((job) => job && seen.runs.push(Number(job[1])));
  const timeOut = () => sleep(COMMAND_TIMEOUT_MS).then(() => Promise.reject(new Error('BRPOP has timed out')));
  for (;;) {
    await request(client, redis, () => Promise.race([fetchJob(), timeOut()]));
    // Jobs of equal length would keep the workers in step.
    await sleep(LIST_JOB_MS * (0.5 + Math.random()));
  }
}

/**
 * @param {number} intervalMs
 * @param {() => Promise<unknown>} step
 */
async function repeat(intervalMs, step) {
  while (isRunning) await step().then(() => sleep(intervalMs));
}

/**
 * Connects an application. Returns the function that makes it work until the run ends.
 * @param {number} client
 */
async function prepare(client) {
  const [counter, lock, list] = [0, 1, 2].map(() => connectWithoutRetries(client));
  const [adding, working] = [0, 1].map(() => connect(client, { maxRetriesPerRequest: null }));
  const queue = new Queue('jobs', { connection: adding }).on('error', ignore);
  const worker = new Worker('jobs', async (job) => { seen.runs.push(job.data.id); }, { connection: working, ...WORKER_TIMERS });
  await Promise.all([queue.waitUntilReady(), worker.on('error', ignore).waitUntilReady()]);
  return () => Promise.all([
    repeat(WRITE_INTERVAL_MS, async () => seen.increments.push(await request(client, counter, (id) => increment(counter, id)))),
    repeat(READ_INTERVAL_MS, async () => seen.reads.push(await request(client, lock, () => readCounter(lock)))),
    repeat(LOCK_INTERVAL_MS, () => useLock(client, lock)),
    repeat(JOB_INTERVAL_MS, () => addJob(client, queue)),
    repeat(JOB_INTERVAL_MS, () => addListJobs(client, list)),
  ]);
}

/** Lets the workers finish, and returns what the primary has then. */
async function readFinalState() {
  const redis = connect(0, { maxRetriesPerRequest: null });
  const queue = new Queue('jobs', { connection: redis }).on('error', ignore);
  const deadlineMs = performance.now() + DRAIN_TIMEOUT_MS;
  const hasWork = async () => /^unconfirmed_jobs:[1-9]/m.test(await redis.info('stats'))
    || await redis.llen(LIST) + await queue.getJobCountByTypes(...PENDING) > 0;
  while (await hasWork() && performance.now() < deadlineMs) await sleep(RETRY_MS);
  const queued = [...(await queue.getJobs(PENDING)).map((job) => job.data.id), ...(await redis.lrange(LIST, 0, -1)).map(Number)];
  // A job that has just left the list must reach its worker before the record is written.
  await sleep(COMMAND_TIMEOUT_MS);
  const [id, call_s] = [(lastId += 1), nowS()];
  const [value, counted] = await Promise.all([readCounter(redis), redis.smembers('counted')]);
  seen.reads.push({ id, client: 0, call_s, return_s: nowS(), outcome: 'acknowledged', value });
  assert.equal(value, counted.length, 'the counter differs from the number of its increments');
  return { queued, counted: counted.map(Number) };
}

async function main() {
  const startTimer = setTimeout(() => assert.fail('the clients cannot connect'), START_TIMEOUT_MS);
  const applications = await Promise.all(sentinels.map((_, client) => prepare(client)));
  clearTimeout(startTimer);
  console.log('ready');
  originNs = BigInt(String(await once(process.stdin, 'data')));
  for (let worker = 0; worker < LIST_WORKERS; worker += 1) runListJobs(worker % sentinels.length);
  const work = Promise.all(applications.map((run) => run()));
  await Promise.race([once(process.stdin, 'end'), work]);
  const length_s = nowS();
  isRunning = false;
  await work;
  const finalState = await readFinalState();
  writeFileSync(recordPath, JSON.stringify({ length_s, ...seen, ...finalState }));
  process.exit();
}

// After a reconnect ioredis subscribes to its Sentinels again, and awaits no reply. One that hangs must not end the run.
process.on('unhandledRejection', (error) => {
  if (!(error instanceof Error && error.message === 'Command timed out')) throw error;
});

main().catch((error) => {
  console.error(error);
  process.exit(1);
});

'use strict';
// Workers on the lists that `redeliver-keys` covers: 20 that are busy with a backlog, and some that wait for each job.
// The argument `hasty` adds some that give a pop up after a second.

const { Client } = require('./client');
const { ROUTES, TIMEOUT_MS, isStopped, pause, rest } = require('./reports');

/** @typedef {import('./reports').Route} Route */
/** @typedef {(redis: import('ioredis').Redis, list: string) => Promise<string | null | undefined>} Pop */

// The backlog outlasts the rush before a fault.
const BACKLOG = 300;
const BATCH = 50;
const JOB_MS = 10;
const BLOCK_S = 2;
const PATIENT = { socketTimeout: TIMEOUT_MS + BLOCK_S * 1000 };
// Handshakes must not use up the processor time of an overloaded machine.
const HASTY = { socketTimeout: 1000, retryStrategy: () => 4000 };
// It does nothing when it is sent again, so only the server can make a second copy of a job.
const SUPPLY = `
  if tonumber(redis.call('GET', KEYS[2]) or 0) < tonumber(ARGV[2]) then
    redis.call('SET', KEYS[2], ARGV[2])
    for job = tonumber(ARGV[1]), tonumber(ARGV[2]) do redis.call('LPUSH', KEYS[1], job) end
  end`;

/** @type {Pop} */
const brpop = async (redis, list) => (await redis.brpop(list, BLOCK_S))?.[1];
/** @type {Pop[]} Each route has a busy worker for each, and one that polls with RPOP. */
const POPS = [
  brpop,
  brpop,
  brpop,
  async (redis, list) => (await redis.blmpop(BLOCK_S, 1, list, 'RIGHT', 'COUNT', 1))?.[1][0],
];
/** @type {Pop} */
const rpop = (redis, list) => redis.rpop(list);
/** @type {Pop} */
const briefBrpop = async (redis, list) => (await redis.brpop(list, 0.1))?.[1];
/** @type {Pop[]} */
const HASTY_POPS = process.argv[2] === 'hasty' ? [rpop, briefBrpop] : [];

let lastJob = 0;

/** @type {(client: Client, list: string, count: number) => Promise<unknown>} */
function supply(client, list, count) {
  const range = [lastJob + 1, lastJob += count];
  return client.call(`supply ${list} ${range.join('-')}`, (redis) => redis.eval(SUPPLY, 2, list, client.name, range));
}

/** @type {(route: Route) => Promise<void>} */
async function produce(route) {
  const client = new Client('supplier', route);
  while (!isStopped()) {
    await supply(client, 'queue:idle', 1);
    if (await client.redis.llen('queue:busy').catch(() => BACKLOG) < BACKLOG) await supply(client, 'queue:busy', BATCH);
    await pause(JOB_MS);
    await rest(1000);
  }
}

/** @type {(role: string, route: Route, list: string, pop: Pop, options?: object) => Promise<void>} */
async function work(role, route, list, pop, options = PATIENT) {
  const client = new Client(role, route, options);
  while (!isStopped()) {
    await client.call(`fetch ${list}`, (redis) => pop(redis, list));
    await pause(JOB_MS);
    await rest(600);
  }
}

Promise.all(ROUTES.flatMap((route) => [
  produce(route),
  work('idle-worker', route, 'queue:idle', brpop),
  ...POPS.map((pop, nth) => work(`busy-worker-${nth}`, route, 'queue:busy', pop)),
  work('polling-worker', route, 'queue:busy', rpop),
  ...HASTY_POPS.map((pop, nth) => work(`hasty-worker-${nth}`, route, 'queue:busy', pop, HASTY)),
])).then(() => process.exit(0));

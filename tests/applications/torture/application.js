'use strict';
// Producers, workers, publishers and subscribers on ioredis, behind the proxy and at each node.

const { Client } = require('./client');
const { ROUTES, TIMEOUT_MS, choose, isStopped, pause, rest } = require('./reports');

const BACKLOG = 20;
// The verdict knows the longest of these.
const BLOCK_S = [2, 10];
const DOCUMENT_BYTES = [3000, 3000, 3000, 3000, 40000];
const PUSH = "return redis.call('RPUSH', KEYS[1], ARGV[1])";
// Like a job with an id in BullMQ. Its resending cannot make up for a first copy that has vanished.
const PUSH_ONCE = `
  if redis.call('SADD', KEYS[2], ARGV[1]) == 1 then redis.call('RPUSH', KEYS[1], ARGV[1]) end
  return redis.call('LLEN', KEYS[1])`;
// A job is lost if this ends halfway.
const PROMOTE = `
  local jobs = redis.call('ZRANGE', KEYS[1], 0, -1)
  redis.call('DEL', KEYS[1])
  for _, job in ipairs(jobs) do redis.call('RPUSH', KEYS[2], job) end`;

let lastId = 0;
let backlog = 0;

// The ways in which an application writes.
const shapes = {
  plain: ({ redis }, list, id) => redis.rpush(list, id),
  script: ({ redis }, list, id) => redis.eval(PUSH, 1, list, id),
  once: ({ redis }, list, id) => redis.eval(PUSH_ONCE, 2, list, 'known', id),
  delayed: ({ redis }, _, id) => redis.zadd('delayed', 0, id),
  async transaction({ redis }, list, id) {
    const [, [error, length]] = await redis.multi().incr('transactions').rpush(list, id).exec();
    if (error) throw error;
    return length;
  },
  async pipeline(client, list, id) {
    const bytes = choose(DOCUMENT_BYTES);
    const [, [readError, document], [error, length]] = await client.redis.pipeline()
      .incr('pipelines').get(`document:${bytes}`).rpush(list, id).exec();
    if (!readError && document?.length !== bytes) client.report('fault', `read ${document?.length} of ${bytes} bytes`);
    if (error) throw error;
    return length;
  },
  // Tasks that share a connection. Unlike the rest of a pipeline, ioredis resends each of their commands.
  async shared({ redis }, list, id) {
    const { stream } = redis;
    stream.cork();
    redis.get(`document:${choose(DOCUMENT_BYTES)}`).catch(() => {});
    const pushed = redis.rpush(list, id);
    stream.uncork();
    return pushed;
  },
};

async function produce(client, lists, choices) {
  while (!isStopped()) {
    const list = choose(lists);
    const id = `j${++lastId}`;
    const shape = choose(list === 'reliable' ? [...choices, 'delayed'] : choices);
    const length = await client.call(`write ${list} ${id} ${shape}`, () => shapes[shape](client, list, id));
    if (list === 'backlog') backlog = length ?? backlog;
    await rest(900);
  }
}

async function promote({ redis }) {
  while (!isStopped()) {
    await redis.eval(PROMOTE, 2, 'delayed', 'reliable').catch(() => {});
    await pause(2000);
  }
}

async function pop(route, list, blockS) {
  const client = new Client(`${list}-worker-${blockS}`, route, { socketTimeout: TIMEOUT_MS + blockS * 1000 });
  while (!isStopped()) {
    if (list !== 'backlog' || backlog > BACKLOG || Math.random() < 0.04) {
      if (list === 'backlog') backlog--;
      await client.call(`pop ${list}`, async (redis) => (await redis.blpop(list, blockS))?.[1]);
    }
    await rest(200);
  }
}

async function move(client) {
  while (!isStopped()) {
    const job = await client.call('move reliable', (redis) => redis.blmove('reliable', 'running', 'LEFT', 'RIGHT', BLOCK_S[0]));
    // A job that stayed in the list would count twice.
    while (job && (await client.redis.lrem('running', 1, job).catch(() => null)) === null) await pause(200);
    await pause(200);
  }
}

async function publish(client) {
  while (!isStopped()) {
    const id = `m${++lastId}`;
    await client.call(`publish news ${id}`, (redis) => redis.publish('news', id));
    await rest(1500);
  }
}

async function subscribe(client) {
  const { redis } = client;
  redis.on('message', (_, id) => client.report('heard news', id));
  redis.on('ready', () => redis.subscribe('news').then(() => client.report('subscribed news'), (error) => {
    if (error.name === 'ReplyError') redis.disconnect(true);
  }));
  while (!isStopped()) {
    // Only a client that sends something notices a half-open connection.
    await redis.ping().catch(() => {});
    await pause(2000);
  }
}

async function main() {
  const scheduler = new Client('scheduler', 'proxy');
  const documents = DOCUMENT_BYTES.flatMap((bytes) => [`document:${bytes}`, 'x'.repeat(bytes)]);
  while (!(await scheduler.redis.mset(documents).catch(() => null))) await pause(200);
  const once = { maxRetriesPerRequest: 0, autoResubscribe: false };
  await Promise.all([promote(scheduler), ...ROUTES.flatMap((route, nth) => [
    produce(new Client('producer', route), ['urgent', 'backlog', 'reliable'], ['plain', 'once', 'transaction', 'shared']),
    produce(new Client('writer', route), ['ledger'], ['plain', 'script', 'transaction', 'pipeline']),
    produce(new Client('tasks', route), ['ledger'], ['shared']),
    // An inbox has one worker, so that the mishap of another cannot excuse its losses.
    produce(new Client('sender', route), [`inbox-${ROUTES.at(nth - 1)}`], ['once']),
    pop(route, `inbox-${route}`, BLOCK_S[1]),
    pop(route, 'urgent', BLOCK_S[0]),
    pop(route, 'backlog', BLOCK_S[0]),
    move(new Client('reliable-worker', route)),
    publish(new Client('publisher', route, once)),
    subscribe(new Client('subscriber', route, once)),
  ])]);
  process.exit(0);
}

main();

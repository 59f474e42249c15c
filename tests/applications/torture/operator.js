'use strict';
// Runs where no fault of a link reaches it. Usage: operator.js full|roomy|calm transfers|preference, or audit.
//
// It probes whether each node serves. Except with `calm`, it also fills and frees memory, asks for snapshots and moves
// the leadership. With `audit` it only prints the lists.

const { setTimeout: sleep } = require('node:timers/promises');
const { Client, connect } = require('./client');
const { IMPORTED, fold } = require('./imports');
const { ROUTES, choose, isStopped, pause, report } = require('./reports');

const NODES = [1, 2, 3];
const KEYS = ['ledger', 'urgent', 'backlog', 'reliable', 'running', 'delayed', 'queue:busy', 'queue:idle', IMPORTED,
  ...ROUTES.map((route) => `inbox-${route}`)];
// Unlike a transaction, it also runs while memory is full.
const AUDIT = `
  local all = {}
  for nth, key in ipairs(KEYS) do all[nth] = redis.call(key == 'delayed' and 'ZRANGE' or 'LRANGE', key, 0, -1) end
  return all`;
// The verdict counts time in probes, and knows this interval.
const PROBE_INTERVAL_MS = 250;
const PROBE = "#!lua flags=allow-oom\nreturn redis.call('RPUSH', KEYS[1], ARGV[1])";
const BALLAST_BYTES = 260000;
// The clients' buffers count, and after an outage the backlogs of the busy ones come on top.
const ROOM_BYTES = 13000000;
// A snapshot leaves the last 1,000 entries in the log, and the others go in batches of 256.
const OUTRUN_ENTRIES = 1300;
const VISIT = "#!lua flags=allow-oom\nreturn redis.call('INCR', KEYS[1])";
// A zone stays preferred for long enough that its node can prove itself between two faults.
const PREFERENCE_MS = 90000;
const once = { maxRetriesPerRequest: 0 };

let lastId = 0;
let ballast = 0;
const servedAt = NODES.map(() => Infinity);

async function probe(node) {
  const client = new Client('probe', node, once);
  for (;;) {
    const id = `p${++lastId}`;
    const written = await client.call(`write ledger ${id} probe`, (redis) => redis.eval(PROBE, 1, 'ledger', id));
    const read = written && await client.redis.llen('ledger').catch(() => undefined);
    if (read < written) client.report('fault', `read a length of ${read} after writing entry ${written}`);
    if (read) {
      client.report('served');
      servedAt[node - 1] = performance.now();
    }
    await sleep(PROBE_INTERVAL_MS);
  }
}

// Adds or removes ballast, so that about this much memory is free.
async function leaveRoom(redis, bytes, level) {
  const info = await redis.info('memory');
  const field = (name) => Number(info.match(new RegExp(`^${name}:(\\d+)`, 'm'))[1]);
  const free = field('maxmemory') - field('used_memory') + field('mem_not_counted_for_evict');
  const count = Math.trunc((free - bytes) / BALLAST_BYTES);
  const most = field('maxmemory') / BALLAST_BYTES / (level === 'full' ? 1 : 8);
  const wanted = Math.max(0, Math.min(ballast + count, Math.floor(most)));
  for (; ballast > wanted; ballast--) await redis.del(`ballast:${ballast}`);
  for (; ballast < wanted; ballast++) await redis.set(`ballast:${ballast + 1}`, Buffer.alloc(BALLAST_BYTES));
}

async function fill(nodes, level) {
  for (;;) {
    await pause(2000);
    const isFull = level === 'full' && !isStopped() && Math.random() < 0.07;
    if (isFull) report('operator', 'memory full');
    // Only the leader's figure is current.
    for (const redis of nodes.filter(({ status }) => status === 'ready')) {
      await redis.info('raft').then(async (info) => {
        if (!/raft_role:leader/.test(info)) return;
        await leaveRoom(redis, isFull ? -BALLAST_BYTES : ROOM_BYTES, level);
        if (!isFull) report('operator', 'memory free');
      }).catch(() => {});
    }
  }
}

/** @type {(redis: import('ioredis').Redis) => Promise<void>} */
async function takeSnapshot(redis) {
  const field = async (name) => Number((await redis.info('raft')).match(new RegExp(`${name}:(\\d+)`))[1]);
  for (const applied = await field('raft_applied_index'); await field('raft_snapshot_index') < applied; await sleep(200)) {
    // It is refused while an earlier snapshot is being written.
    await redis.bgrewriteaof().catch(() => {});
  }
}

// While one node is away, writes so many entries that it will need a snapshot.
async function outrun(nodes) {
  const isAway = (at) => performance.now() - servedAt[at] > 1500;
  const isOneAway = () => nodes.filter((_, at) => isAway(at)).length === 1;
  const attempt = async () => {
    const infos = await Promise.all(nodes.map((redis, at) => (isAway(at) ? '' : redis.info('raft'))));
    const leader = nodes[infos.findIndex((info) => /raft_role:leader/.test(info))];
    if (!leader) return;
    const index = async () => Number((await leader.info('raft')).match(/raft_last_index:(\d+)/)[1]);
    for (const end = await index() + OUTRUN_ENTRIES; await index() < end;) {
      if (!isOneAway()) return;
      for (let sent = 0; sent < 100; sent++, await sleep(2)) leader.eval(VISIT, 1, 'visits').catch(() => {});
    }
    // Either of the two may lead when the node returns.
    await Promise.all(nodes.filter((_, at) => !isAway(at)).map(takeSnapshot));
    report('operator', 'outrun');
    while (isOneAway()) await sleep(500);
  };
  for (; !isStopped(); await pause(500)) if (isOneAway()) await attempt().catch(() => {});
}

async function repeat(nodes, command, pauseMs) {
  for (await pause(pauseMs); !isStopped(); await pause(pauseMs)) {
    const redis = choose(nodes);
    if (redis.status === 'ready') redis.call(command).then(String, String).then((reply) => {
      console.log(new Date().toISOString(), redis.options.host, command, reply);
    });
  }
}

/**
 * Transfers are rarer here, because each pauses the preference until the next CONFIG SET.
 * @type {(nodes: import('ioredis').Redis[]) => Promise<void>}
 */
async function preferZones(nodes) {
  repeat(nodes, 'RAFT.TRANSFER_LEADER', 4 * PREFERENCE_MS);
  for (; !isStopped(); await pause(PREFERENCE_MS)) {
    choose(nodes).config('SET', 'raft-preferred-zone', `z${choose(NODES)}`).catch(() => {});
  }
}

function operate(level, steering) {
  const connections = () => NODES.map((node) => connect(node, once));
  NODES.forEach(probe);
  if (level === 'calm') return;
  outrun(connections());
  fill(connections(), level);
  repeat(connections(), 'BGREWRITEAOF', 6000);
  if (steering === 'preference') preferZones(connections());
  else repeat(connections(), 'RAFT.TRANSFER_LEADER', 20000);
}

async function audit() {
  const redis = connect(choose(NODES));
  await fold(redis);
  for (const [nth, ids] of (await redis.eval_ro(AUDIT, KEYS.length, KEYS)).entries()) console.log(KEYS[nth], ids.join(' '));
  process.exit(0);
}

(process.argv[2] === 'audit' ? audit : operate)(...process.argv.slice(2));

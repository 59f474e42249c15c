'use strict';
// Runs where no fault of a link reaches it. Usage: operator.js full|nearly-full|audit.
//
// It probes whether each node serves, fills and frees memory, asks for snapshots and moves the leadership.
// With `audit` it only prints the lists.

const { setTimeout: sleep } = require('node:timers/promises');
const { Client, choose, connect, isStopped, pause } = require('./client');

const NODES = [1, 2, 3];
const LISTS = ['ledger', 'urgent', 'backlog', 'reliable', 'running'];
// The verdict counts time in probes, and knows this interval.
const PROBE_INTERVAL_MS = 250;
const PROBE = "#!lua flags=allow-oom\nreturn redis.call('RPUSH', KEYS[1], ARGV[1])";
const BALLAST_BYTES = 250000;
const ROOM_BYTES = 3000000;
const once = { autoResendUnfulfilledCommands: false };

let lastId = 0;

async function probe(client) {
  for (;;) {
    const id = `p${++lastId}`;
    const written = await client.call(`write ledger ${id} probe`, (redis) => redis.eval(PROBE, 1, 'ledger', id));
    const read = written && await client.redis.llen('ledger').catch(() => undefined);
    if (read < written) client.report('fault', `read a length of ${read} after writing entry ${written}`);
    if (read) client.report('served');
    await sleep(PROBE_INTERVAL_MS);
  }
}

// Adds or removes ballast, so that about this much memory is free.
async function leaveRoom(redis, bytes) {
  const info = await redis.info('memory');
  const field = (name) => Number(info.match(new RegExp(`^${name}:(\\d+)`, 'm'))[1]);
  const free = field('maxmemory') - field('used_memory') + field('mem_not_counted_for_evict');
  const count = Math.trunc((free - bytes) / BALLAST_BYTES);
  if (count < 0) await redis.ltrim('ballast', -count, -1);
  for (let added = 0; added < count; added++) await redis.rpush('ballast', Buffer.alloc(BALLAST_BYTES));
}

async function fill(nodes, level) {
  for (;;) {
    await pause(2000);
    const isFull = level === 'full' && !isStopped() && Math.random() < 0.07;
    // Only the leader's figure is current.
    for (const redis of nodes.filter(({ status }) => status === 'ready')) {
      await redis.info('raft')
        .then((info) => /raft_role:leader/.test(info) && leaveRoom(redis, isFull ? -BALLAST_BYTES : ROOM_BYTES))
        .catch(() => {});
    }
  }
}

async function repeat(nodes, command, pauseMs) {
  for (await pause(pauseMs); !isStopped(); await pause(pauseMs)) {
    const redis = choose(nodes);
    if (redis.status === 'ready') redis.call(command).then(String, String).then((reply) => {
      console.log(new Date().toISOString(), redis.options.host, command, reply);
    });
  }
}

function operate(level) {
  const connections = () => NODES.map((node) => connect(node, once));
  for (const node of NODES) probe(new Client('probe', node, once));
  fill(connections(), level);
  repeat(connections(), 'BGREWRITEAOF', 3000);
  repeat(connections(), 'RAFT.TRANSFER_LEADER', 20000);
}

async function audit() {
  const redis = connect(choose(NODES));
  const reads = [...LISTS.map((list) => ['lrange', list, 0, -1]), ['zrange', 'delayed', 0, -1]];
  await redis.del('ballast');
  for (const [nth, [error, ids]] of (await redis.multi(reads).exec()).entries()) {
    if (error) throw error;
    console.log(reads[nth][1], ids.join(' '));
  }
  process.exit(0);
}

(process.argv[2] === 'audit' ? audit : operate)(process.argv[2]);

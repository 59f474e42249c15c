'use strict';
// Adds and works off empty BullMQ jobs. Usage: bullmq.js WORKERS CONCURRENCY [BACKLOG]. All other options are the defaults.

const assert = require('node:assert/strict');
const { Queue, Worker } = require('bullmq');
const { credentials, fail, serve, waitAof } = require('./turns.js');

// Jobs that are added and not yet completed: enough that no worker waits, and few enough to finish soon after the deadline.
const BACKLOG = 200;
const [workerCount, concurrency, backlog = BACKLOG] = process.argv.slice(2).map(Number);

/**
 * Holds back the reply of each script until WAITAOF has confirmed it. BullMQ changes jobs only by scripts.
 * @param {import('bullmq').RedisClient} redis
 * @param {() => void} count Is called for each confirmation.
 */
function confirmScripts(redis, count) {
  const send = redis.sendCommand.bind(redis);
  redis.sendCommand = (/** @type {import('ioredis').Command} */ command) => {
    const sent = Promise.resolve(send(command));
    return command.name.startsWith('eval') ? sent.then((reply) => waitAof(redis).then(count).then(() => reply)) : sent;
  };
}

/**
 * @param {string} host
 * @param {number} port
 * @param {import('./turns.js').Variant} variant
 * @returns {Promise<import('./turns.js').Turn>}
 */
async function prepare(host, port, variant) {
  const connection = { host, port, ...credentials(variant) };
  /** @type {number[]} How often each job has run. */
  const runs = [];
  /** @type {(job: import('bullmq').Job<{ number: number }>) => Promise<void>} */
  const work = async (job) => {
    runs[job.data.number] += 1;
  };
  const queue = new Queue('bench', { connection }).on('error', fail);
  const workers = Array.from({ length: workerCount }, () =>
    new Worker('bench', work, { connection, concurrency }).on('error', fail).on('failed', (_, error) => fail(error)));
  await Promise.all([queue, ...workers].map((each) => each.waitUntilReady()));
  let confirmed = 0;
  if (variant === 'waitaof') {
    for (const each of [queue, ...workers]) confirmScripts(await each.client, () => { confirmed += 1; });
  }

  return {
    run: (deadlineMs) => new Promise((resolve) => {
      let completed = 0;
      const add = () => queue.add('job', { number: runs.push(0) - 1 }).catch(fail);
      for (const worker of workers) {
        worker.on('completed', () => {
          completed += 1;
          if (performance.now() < deadlineMs) add();
          else if (completed === runs.length) resolve(completed);
        });
      }
      for (let n = 0; n < backlog; n++) add();
    }),

    async check() {
      await Promise.all(workers.map((worker) => worker.close()));
      const wrong = runs.findIndex((count) => count !== 1);
      assert.equal(wrong, -1, `job ${wrong} ran ${runs[wrong]} times`);
      const states = Object.entries(await queue.getJobCounts()).filter(([, count]) => count > 0);
      assert.deepEqual(states, [['completed', runs.length]]);
      assert.ok(variant !== 'waitaof' || confirmed >= 2 * runs.length, `only ${confirmed} scripts were confirmed`);
      await queue.close();
    },
  };
}

serve(prepare).catch(fail);

'use strict';
// Adds and works off empty BullMQ jobs. Usage: bullmq.js WORKERS CONCURRENCY. All other options are the defaults.

const assert = require('node:assert/strict');
const { Queue, Worker } = require('bullmq');
const { fail, serve } = require('./turns.js');

// Jobs that are added and not yet completed: enough that no worker waits, and few enough to finish soon after the deadline.
const BACKLOG = 200;
const [workerCount, concurrency] = process.argv.slice(2).map(Number);

/**
 * @param {string} host
 * @param {number} port
 * @returns {Promise<import('./turns.js').Turn>}
 */
async function prepare(host, port) {
  const connection = { host, port };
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
      for (let n = 0; n < BACKLOG; n++) add();
    }),

    async check() {
      await Promise.all(workers.map((worker) => worker.close()));
      const wrong = runs.findIndex((count) => count !== 1);
      assert.equal(wrong, -1, `job ${wrong} ran ${runs[wrong]} times`);
      const states = Object.entries(await queue.getJobCounts()).filter(([, count]) => count > 0);
      assert.deepEqual(states, [['completed', runs.length]]);
      await queue.close();
    },
  };
}

serve(prepare).catch(fail);

'use strict';
// Runs BullMQ jobs, each of which adds one to a counter under a SET NX lock. Usage: jobs_and_locks.js HOST PORT

const assert = require('node:assert/strict');
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require('bullmq');
const Redis = require('ioredis');

const JOBS = 100;
const [host, port] = process.argv.slice(2);
const connection = { host, port, password: process.env.BENCH_PASSWORD, tls: { ca: fs.readFileSync(process.env.BENCH_CA) } };

async function main() {
  const redis = new Redis(connection);
  const work = async (job) => {
    while (!await redis.set('guard', job.id, 'PX', 30000, 'NX')) await sleep(2);
    await redis.set('guarded', Number(await redis.get('guarded')) + 1);
    assert.equal(await redis.getdel('guard'), job.id);
  };
  await redis.del('guarded');
  const queue = new Queue('aged', { connection });
  const worker = new Worker('aged', work, { connection, concurrency: 4 });
  for (let n = 0; n < JOBS; n++) await queue.add('job', {});
  while (await queue.getJobCountByTypes('completed', 'failed') < JOBS) await sleep(20);
  assert.equal(await queue.getFailedCount(), 0);
  assert.equal(await redis.get('guarded'), String(JOBS));
  await worker.close();
  await queue.obliterate();
  await Promise.all([queue.close(), redis.quit()]);
}

main();

'use strict';
// Flows of BullMQ over two queues. Usage: bullmq_flows.js work|produce. Reports as ../events.py describes.

const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { FlowProducer, Worker } = require('bullmq');

const INTERVAL_MS = 2000;
const connection = { url: process.env.REDIS_URL };
// A long run would fill the memory of the torture's nodes.
const removeOnComplete = { count: 500 };

const report = (...words) => fs.appendFileSync(process.env.EVENTS, `${words.join(' ').replaceAll('\n', ' ')}\n`);
const reportError = (error) => report('error', error.message);
const childrenOf = (parent) => [`${parent}.0`, `${parent}.1`];

async function child(job) {
  report('done', 'child', job.name);
  return job.name;
}

async function parent(job) {
  report('done', 'parent', job.name);
  const results = Object.values(await job.getChildrenValues()).sort();
  if (results.join() !== childrenOf(job.name).join()) report('fault', `parent ${job.name} got [${results}]`);
}

// BullMQ gives up a job that has stalled twice, and its parent then waits forever.
function reportFailure(job, error) {
  reportError(error);
  if (!job || !error.message.includes('stalled')) return;
  report('dropped', job.queueName, job.name);
  report('dropped', 'parent', job.name.split('.')[0]);
}

function work() {
  for (const [queue, run] of Object.entries({ child, parent })) {
    new Worker(queue, run, { connection, removeOnComplete }).on('error', reportError).on('failed', reportFailure);
  }
}

async function produce() {
  const producer = new FlowProducer({ connection }).on('error', reportError);
  for (let number = 0; !fs.existsSync(process.env.STOP); number++) {
    const children = childrenOf(number).map((name) => ({ name, queueName: 'child' }));
    try {
      await producer.add({ name: String(number), queueName: 'parent', children });
      report('acknowledged', 'parent', number);
      for (const { name } of children) report('acknowledged', 'child', name);
    } catch (error) {
      reportError(error);
    }
    await sleep(INTERVAL_MS);
  }
  await producer.close();
}

({ work, produce })[process.argv[2]]();

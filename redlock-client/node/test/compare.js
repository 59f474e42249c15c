'use strict';
// Compares uncontended locks with those of npm's redlock: `node compare.js ROUNDS SECONDS URL…`.
//
// Prints how many locks each acquires and releases per second, as the median of some short rounds. Run
// `npm run build` first, and install ioredis and redlock.

const Redis = require('ioredis');
const { default: Theirs } = require('redlock');

const { Redlock } = require('..');

const ROUNDS = Number(process.argv[2]);
const MILLISECONDS = 1000 * process.argv[3];

async function rate(redlock, tasks) {
  const end = Date.now() + MILLISECONDS;
  let count = 0;
  await Promise.all(Array.from({ length: tasks }, async (_, task) => {
    while (Date.now() < end) {
      const lock = await redlock.acquire([`compare:${task}`], 10000);
      await lock.release();
      count += 1;
    }
  }));
  return (count * 1000) / MILLISECONDS;
}

const median = (rates) => Math.round(rates.sort((a, b) => a - b)[Math.floor(rates.length / 2)]);

async function main(urls) {
  const theirs = new Theirs(urls.map((url) => new Redis(url)), { retryCount: 0 });
  const ours = new Redlock(urls, { nodeTimeout: 2000 });
  for (const tasks of [1, 16]) {
    const rates = { theirs: [], ours: [] };
    for (let round = 0; round < ROUNDS; round += 1) {
      rates.theirs.push(await rate(theirs, tasks));
      rates.ours.push(await rate(ours, tasks));
    }
    const ratio = median(rates.ours) / median(rates.theirs);
    console.log(`${tasks} task(s): redlock ${median(rates.theirs)}, `
      + `redlock-client ${median(rates.ours)} per second: ${ratio.toFixed(2)} times as many`);
  }
}

main(process.argv.slice(4)).then(() => process.exit());

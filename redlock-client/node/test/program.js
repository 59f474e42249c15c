'use strict';
// Acquires and releases locks as standard input says; see tests/client/languages.rs of the crate.

const readline = require('node:readline');
const { Redlock, ResourceLockedError, ExecutionError, LockLostError } = require('..');

const redlock = new Redlock(process.argv.slice(2), { nodeTimeout: 500 });
const RETRY_DELAY_MS = 50;
/** Ends the work under the lock. */
let end = () => {};
let work = Promise.resolve();
let lock;

/** Holds the lock until `release`. */
function acquire(name, ttl, wait) {
  return new Promise((answer) => {
    const settings = { retryCount: Math.floor(wait / RETRY_DELAY_MS), retryDelay: RETRY_DELAY_MS };
    work = redlock.using([name], Number(ttl), settings, (_signal, held) => {
      lock = held;
      answer(`token ${held.token}`);
      return new Promise((resolve) => { end = resolve; });
    });
    work.catch((error) => {
      if (error instanceof ResourceLockedError) answer('contended');
      else answer(error instanceof ExecutionError ? 'unavailable' : String(error));
    });
  });
}

async function release() {
  end();
  try {
    await work;
    return 'released';
  } catch (error) {
    return error instanceof LockLostError ? 'lost' : String(error);
  }
}

async function main() {
  console.log('ready');
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [command, ...args] = line.split(' ');
    if (command === 'lock') console.log(await acquire(...args));
    else if (command === 'owned') console.log(lock.remaining > 0 ? 'yes' : 'no');
    else console.log(await release());
  }
}

main();

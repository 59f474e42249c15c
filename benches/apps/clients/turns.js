'use strict';
// Takes turns at a load, as `Program` in ../loads.py orders them.

const readline = require('node:readline');

/**
 * @typedef {object} Turn
 * @property {(deadlineMs: number) => Promise<number>} run Starts operations until the deadline, and counts them when all have ended.
 * @property {() => Promise<void>} check Throws if the result is wrong. Closes the connections.
 */

/**
 * @param {unknown} error
 * @returns {never}
 */
function fail(error) {
  console.error(error);
  process.exit(1);
}

/**
 * @param {(host: string, port: number) => Promise<Turn>} prepare
 * @returns {Promise<void>}
 */
async function serve(prepare) {
  /** @type {Turn | undefined} */
  let turn;
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [order, ...words] = line.split(' ');
    if (order === 'prepare') {
      turn = await prepare(words[0], Number(words[1]));
      console.log('ok');
    } else if (order === 'run' && turn) {
      const beganMs = performance.now();
      const operations = await turn.run(beganMs + Number(words[0]) * 1000);
      console.log(`${operations} ${(performance.now() - beganMs) / 1000}`);
    } else if (order === 'check' && turn) {
      await turn.check();
      console.log('ok');
    } else {
      throw new Error(`unexpected order: ${line}`);
    }
  }
  process.exit();
}

module.exports = { fail, serve };

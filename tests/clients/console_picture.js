// Takes the manual's picture of the console, with some locks and half a minute of load.
//
// After `scripts/clients prepare`, start `scripts/cluster 3 --admin`, which prints a token, and run:
//   NODE_PATH=.peers/node/node_modules node tests/clients/console_picture.js 7001 7201 TOKEN "$(command -v chromium)"
const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const { Redis } = require("ioredis");
const { Console, launch, newProfile } = require("./console_page.js");

const [port, adminPort, token, browserPath] = process.argv.slice(2);
const PICTURE = path.join(__dirname, "../../docs/operating/console.png");
const HELD = ["orders:42", "invoices:march", "cron:nightly-report", "stock:sku-1881", "leader:scheduler"];
const AWAITED = [0, 0, 1, 0, 1, 0].map((index) => HELD[index]);
const TTL_MS = 300_000;
const WAITER_INTERVAL_MS = 5000;

/** @type {(index: number) => Redis} */
const connect = (index) => new Redis({ port: Number(port), connectionName: `api-${(index % 3) + 1}` });

/** @returns {Promise<void>} */
async function main() {
  const browser = await launch(browserPath);
  const tab = await Console.open(await newProfile(browser), `http://127.0.0.1:${adminPort}`);
  const { page } = tab;
  await tab.signIn(token);
  await page.setViewportSize({ width: 1280, height: 620 });
  for (const [index, key] of HELD.entries()) await connect(index).call("LOCK.ACQUIRE", key, `worker-${index + 1}`, TTL_MS);
  const writer = connect(0);
  await writer.call("LOCK.ACQUIRE", "builds", "runner-1", 2 * TTL_MS, "PERMITS", 1, "LIMIT", 4);
  for (const [index, key] of AWAITED.entries()) {
    connect(index).call("LOCK.ACQUIRE", key, `waiter-${index + 1}`, TTL_MS, "BLOCK", 0);
    const until = Date.now() + WAITER_INTERVAL_MS;
    while (Date.now() < until) await Promise.all([writer.incr("visits"), sleep(5)]);
  }
  await page.screenshot({ path: PICTURE });
  await browser.close();
}

// The waiters would keep the process alive.
main().then(() => process.exit());

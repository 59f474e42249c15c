// The console of a single server: many locks, a long queue, leases and feeds, and its use by keyboard.
// Usage: node console.js SERVER_BINARY BROWSER [TEST…]
const assert = require("node:assert/strict");
const { Redis } = require("ioredis");
const { Node, runTests } = require("./console_nodes.js");

const LOCKS = 10_000;
const WAITERS = 500;
const TTL_MS = 600_000;
/** From the search field to the buttons of the first lock. */
const TABS_MAX = 40;

/**
 * Takes many locks, one of them with a long queue. Returns the connections that wait.
 * @param {Node} node
 * @returns {Promise<Redis[]>}
 */
async function crowd({ client, port }) {
  await client.client("SETNAME", "holder");
  await client.call("LOCK.ACQUIRE", "hot", "owner-0", TTL_MS);
  for (let at = 0; at < LOCKS; at += 1000) {
    const some = client.pipeline();
    for (let i = at; i < at + 1000; i++) some.call("LOCK.ACQUIRE", `lock:${i}`, `owner-${i}`, TTL_MS);
    await some.exec();
  }
  const waiters = [...Array(WAITERS).keys()].map((i) => new Redis({ port, host: "127.0.0.1", connectionName: `waiter-${i}` }));
  waiters.forEach((one, i) => one.call("LOCK.ACQUIRE", "hot", `waiter-${i}`, TTL_MS, "BLOCK", TTL_MS).catch(() => {}));
  return waiters;
}

/**
 * Presses Tab until the focus is on an element with this label.
 * @param {import("playwright-core").Page} page
 * @param {string} label
 */
async function tabTo(page, label) {
  for (let i = 0; i < TABS_MAX; i++) {
    await page.keyboard.press("Tab");
    if (await page.evaluate(() => document.activeElement.getAttribute("aria-label")) === label) return;
  }
  assert.fail(`the keyboard does not reach '${label}'`);
}

async function manyLocksByKeyboard() {
  const node = await Node.start();
  const waiters = await crowd(node);
  const tab = await node.signIn();
  const { page } = tab;
  const first = "#lock-rows tr:first-child";

  await tab.shows("#locks-summary", "10,001 locks");
  await tab.shows(first, new RegExp(`^hot${WAITERS}owner-0127.0.0.1:\\d+ holder`));
  await tab.shows("#verdict", "Healthy: a single server");
  // The summary, from the list, and the plot, from the status, agree with the table.
  await tab.shows("#locks-summary", `${WAITERS} waiting`);
  await tab.shows("#plot-waiters b", String(WAITERS));
  await tab.assertFits("many-locks");

  await page.fill("#search", " lock:9999 ");
  await tab.shows("#locks-summary", /^1 lock, 0 waiting/);
  await page.fill("#search", `Waiter-${WAITERS - 1}`);
  await tab.shows("#locks-summary", `1 lock, ${WAITERS} waiting`);
  await tab.shows("tr.queue ol", new RegExp(`^waiter-${WAITERS - 1}, client \\d+, for [^,]*$`));
  await tab.assertFits("waiter");
  await page.fill("#search", "");
  await tab.shows(first, "hot");

  // The queue opens, the lock is broken, and the first waiter gets it.
  await tabTo(page, "Queue of hot");
  await page.keyboard.press("Enter");
  await page.locator("tr.queue li").nth(WAITERS - 1).waitFor({ state: "attached" });
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await tab.shows("#confirm-word", /^hot$/);
  await tab.confirm();
  await tab.shows("#notice", "hot was broken");
  await tab.shows(first, "waiter-");
  await tab.shows("#events", "broken: hot");
  await tab.close();
  waiters.forEach((one) => one.disconnect());
}

async function leasesFeedsAndRefusals() {
  const node = await Node.start();
  const r = node.client;
  const tab = await node.signIn();
  await tab.shows("#locks-summary", "0 locks");
  const widths = () => tab.page.locator("#lock-table th").evaluateAll((all) => all.map((one) => one.offsetWidth));
  const before = await widths();

  await r.call("LOCK.ACQUIRE", "long".repeat(500), "owner", TTL_MS);
  const lease = await r.call("LEASE.GRANT", TTL_MS);
  for (const key of ["leased:1", "leased:2"]) await r.call("LOCK.ACQUIRE", key, "tenant", "LEASE", lease);
  await r.set("leased:3", "no lock", "LEASE", lease);
  await r.call("FEED.CREATE", "changes", "PREFIX", "watched:", "MAXLEN", 10);
  await r.xgroup("CREATE", "changes", "<i>workers", "$");
  await r.mset("watched:1", "a", "watched:2", "b");
  await r.config("SET", "maxmemory", "1");
  await assert.rejects(r.set("refused", "1"), /OOM/);
  await tab.shows("#verdict.bad", "Failing: this node refuses writes (OOM");
  await r.config("SET", "maxmemory", "0");
  await tab.shows("#verdict", "Healthy");

  await tab.shows("#leases li", /leased:\d, leased:\d, leased:\d/);
  assert.deepEqual(await widths(), before, "a long key has taken space from other columns");
  await tab.page.click("#facts-section summary");
  await tab.shows("#facts div", /^Refused commands1$/);
  await tab.shows("#facts div", /^Last refused command.*OOM/);
  await tab.shows("#feeds li", "changes watches watched:*: 2 of 10 entries");
  await tab.shows("#feeds li", "consumer group <i>workers: lag 2, 0 pending");

  for (let i = 0; i < 20; i++) await r.set("watched:1", i);
  await tab.shows("#feeds li", "It has missed entries");
  await tab.assertFits("feeds");
  await r.call("FEED.DROP", "changes");
  await tab.page.locator("#feeds-section").waitFor({ state: "hidden" });
  await tab.close();
}

async function holdersAndDelays() {
  const node = await Node.start();
  const r = node.client;
  await r.call("LOCK.ACQUIRE", "delayed", "d1", 50 * 60_000, "DELAY", 2 * 3_600_000);
  for (let i = 1; i <= 8; i++) await r.call("LOCK.ACQUIRE", "pool", `<b>worker-with-a-long-name-${i}`, TTL_MS, "PERMITS", i, "LIMIT", 40);
  for (let i = 1; i <= 12; i++) await r.call("LOCK.ACQUIRE", "report", `reader-${i}`, TTL_MS, "SHARED");
  const tab = await node.signIn();
  await tab.shows("#lock-rows [data-label='Time left']", /^4\d min \d+ sthen a delay of 2 h 0 min$/);
  await tab.shows("#lock-rows td", "pool36 of 40 permits in use");
  for (let i = 1; i <= 8; i++) await tab.shows("#lock-rows [data-label=Owner]", `<b>worker-with-a-long-name-${i}${i} permit`);
  await tab.shows("#lock-rows td", "reportshared by 12 readers");
  await tab.shows("#locks", /SET NX is an ordinary\s+key, and is not listed/);
  await tab.assertFits("holders");

  // Of many holders, the last ones appear by a search or by a button.
  await tab.page.fill("#search", "reader-12");
  await tab.shows("#lock-rows .holder", /^holder 12 of 12reader-12/);
  await tab.page.fill("#search", "");
  assert.equal(await tab.page.locator("#lock-rows").getByText("reader-11", { exact: true }).count(), 0);
  await tab.button("Show all holders of report").click();
  await tab.shows("#lock-rows .holder", /^holder 11 of 12reader-11/);
  await tab.close();
}

runTests([manyLocksByKeyboard, leasesFeedsAndRefusals, holdersAndDelays]);

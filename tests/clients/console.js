// The console of a single server in Chromium: sign in, look, and break a lock by keyboard.
// Usage: node console.js PORT ADMIN_PORT TOKEN BROWSER [SCREENSHOTS]
//
// With a directory for them, screenshots of a wide and of a narrow window are written there.
const assert = require("assert");
const Redis = require("ioredis");
const { openConsole, isWiderThanWindow } = require("./console_page");

const [port, adminPort, token, executablePath, screenshots] = process.argv.slice(2);
const LOCKS = 10000;
const WAITERS = 500;
const TABS_MAX = 40; // From the top of the page to the buttons of the first lock.

const connect = (name) => new Redis({ port, host: "127.0.0.1", connectionName: name });

/** Many locks, one of them with a long queue. Returns the connections that wait. */
async function crowd(r) {
  await r.flushall();
  await r.call("LOCK.ACQUIRE", "hot", "owner-0", 600000);
  for (let at = 0; at < LOCKS; at += 1000) {
    const some = r.pipeline();
    for (let i = at; i < at + 1000; i++) some.call("LOCK.ACQUIRE", `lock:${i}`, `owner-${i}`, 600000);
    await some.exec();
  }
  const waiters = [...Array(WAITERS).keys()].map((i) => connect(`waiter-${i}`));
  waiters.forEach((one, i) => one.call("LOCK.ACQUIRE", "hot", `waiter-${i}`, 600000, "BLOCK", 600000).catch(() => {}));
  return waiters;
}

/** Presses Tab until the focus is on an element with this label. */
async function tabTo(page, label) {
  for (let i = 0; i < TABS_MAX; i++) {
    await page.keyboard.press("Tab");
    if (await page.evaluate(() => document.activeElement.getAttribute("aria-label")) === label) return;
  }
  assert.fail(`the keyboard does not reach '${label}'`);
}

/** A long key leaves the columns as they are, and keys that cannot be typed can be broken. */
async function awkwardKeys(page, r) {
  const widths = () => page.locator("#lock-table th").evaluateAll((all) => all.map((one) => one.offsetWidth));
  const before = await widths();
  await r.call("LOCK.ACQUIRE", `odd:${"long".repeat(500)}`, "owner", 600000);
  await page.fill("#search", "odd:");
  await page.locator("#lock-rows tr", { hasText: "odd:long" }).waitFor();
  assert.deepEqual(await widths(), before);
  for (const [key, shown] of [["odd:two\nlines", "odd:two\\nlines"], ["odd:space ", "odd:space\\u{20}"]]) {
    await r.call("LOCK.ACQUIRE", key, "owner", 600000);
    await page.getByRole("button", { name: `Break ${shown}` }).click();
    await page.keyboard.type(await page.locator("#confirm-word").innerText());
    await page.keyboard.press("Enter");
    await page.locator("#notice", { hasText: `${shown} was broken` }).waitFor();
    assert.equal(await r.exists(key), 0);
  }
}

async function main() {
  const r = connect("holder");
  const waiters = await crowd(r);
  const { page, complaints, close } = await openConsole(executablePath, adminPort, token);

  const summary = page.locator("#locks-summary", { hasText: "10,001 locks" });
  await summary.waitFor();
  const first = page.locator("#lock-rows tr").first();
  await first.filter({ hasText: "hot" }).filter({ hasText: String(WAITERS) }).waitFor();
  const text = await first.innerText();
  // Who holds it: the owner, the client's address and its name.
  for (const part of ["owner-0", "127.0.0.1:", "holder"]) assert.ok(text.includes(part), `${part} in ${text}`);
  await page.locator("#verdict", { hasText: "Healthy: a single server" }).waitFor();
  // The summary, from the list, and the plot, from the status, agree with the table.
  await page.locator("#locks-summary", { hasText: `${WAITERS} waiting` }).waitFor();
  await page.locator("#plot-waiters b", { hasText: String(WAITERS) }).waitFor();
  assert.equal(await isWiderThanWindow(page), false, "a wide window scrolls sideways");
  if (screenshots) await page.screenshot({ path: `${screenshots}/console-1280.png` });

  // What hangs on a lease, and the last write that was refused.
  const lease = await r.call("LEASE.GRANT", 600000);
  for (const key of ["leased:1", "leased:2"]) await r.call("LOCK.ACQUIRE", key, "tenant", "LEASE", lease);
  await r.set("leased:3", "no lock", "LEASE", lease);
  await page.locator("#leases li", { hasText: /leased:\d, leased:\d, leased:\d/ }).waitFor();
  await r.del("leased:1", "leased:2");
  await r.config("SET", "maxmemory", "1");
  await assert.rejects(r.set("refused", "1"), /OOM/);
  await r.config("SET", "maxmemory", "0");
  await page.locator("#facts-section summary").click();
  await page.locator("#facts div", { hasText: "Last refused write" }).filter({ hasText: "OOM" }).waitFor();

  // A change feed, and the lag of its consumer group.
  await r.call("FEED.CREATE", "changes", "PREFIX", "watched:", "MAXLEN", 10);
  await r.xgroup("CREATE", "changes", "workers", "$");
  await r.mset("watched:1", "a", "watched:2", "b");
  await page.locator("#feeds li", { hasText: "changes watches watched:*: 2 of 10 entries" }).waitFor();
  await page.locator("#feeds li", { hasText: "consumer group workers: lag 2, 0 pending" }).waitFor();
  await r.call("FEED.DROP", "changes");

  await page.fill("#search", "lock:9999");
  await page.locator("#locks-summary", { hasText: /^1 lock,/ }).waitFor();
  await page.fill("#search", "");
  await summary.waitFor();

  // By keyboard alone: the queue, then the lock is broken and the first who waits gets it.
  await first.filter({ hasText: "hot" }).waitFor();
  await page.locator("#search").focus();
  await tabTo(page, "Queue of hot");
  await page.keyboard.press("Enter");
  await page.locator("tr.queue li").nth(WAITERS - 1).waitFor({ state: "attached" });
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await page.waitForFunction(() => document.activeElement.id === "confirm-input");
  await page.keyboard.type("hot");
  await page.keyboard.press("Enter");
  await page.locator("#notice", { hasText: "hot was broken" }).waitFor();
  await first.filter({ hasText: "waiter-" }).waitFor();
  await page.locator("#events", { hasText: "broken: hot" }).waitFor();

  await awkwardKeys(page, r);

  await page.setViewportSize({ width: 400, height: 900 });
  assert.equal(await isWiderThanWindow(page), false, "a narrow window scrolls sideways");
  if (screenshots) await page.screenshot({ path: `${screenshots}/console-400.png` });
  assert.deepEqual(complaints, []);
  await close();
  waiters.forEach((one) => one.disconnect());
  await r.flushall();
  r.disconnect();
  console.log(`console: ${LOCKS} locks and ${WAITERS} waiting clients, no complaint of the browser`);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});

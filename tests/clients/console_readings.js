// The console's tables are current, or marked as old: after slow readings, and in many tabs.
// Usage: node console_readings.js SERVER_BINARY BROWSER [TEST…]
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { NO_ANSWER, Node, TOKEN, runTests, startCluster, until } = require("./console_nodes.js");

const TTL_MS = 600_000;
const SLOW_READING_MS = 1500;
/** More than the six connections that a browser has for a server. */
const TABS = 7;
/** The sections that the page reads by commands. */
const READ_SECTIONS = ["#locks", "#leases-section", "#feeds-section", "#slow-section"];

async function readingsThatTakeLong() {
  const node = await Node.start();
  const r = node.client;
  await r.call("FEED.CREATE", "changes", "PREFIX", "watched:", "MAXLEN", 10);
  await r.call("LOCK.ACQUIRE", "job", "former", TTL_MS);
  const tab = await node.signIn();
  for (const section of READ_SECTIONS) await tab.shows(`${section}:not(.outdated)`);

  // The answers to commands are held back, and the page's clock jumps in place of a long wait.
  const release = Promise.withResolvers();
  let isListHeld = false;
  await tab.page.route("**/command", async (route) => {
    const response = await route.fetch();
    isListHeld ||= route.request().postData().includes("LOCK.LIST");
    await release.promise;
    await route.fulfill({ response });
  });
  await until("a reading of the locks waits", () => isListHeld);
  await r.multi().del("job").call("LOCK.ACQUIRE", "job", "present", TTL_MS).exec();
  await tab.page.evaluate(() => {
    const { now } = Date;
    Date.now = () => now() + 25_000;
  });
  for (const section of READ_SECTIONS) await tab.shows(`${section}.outdated .age`, /This is the last known state, from \d/);
  await tab.shows("#connection", "live");
  await tab.assertFits("old");

  release.resolve();
  await tab.shows("#locks:not(.outdated)", "present");
  await tab.page.unrouteAll({ behavior: "wait" });
  await tab.close();
}

async function aTableThatIsSlowToRead() {
  const node = await Node.start();
  await node.client.call("LOCK.ACQUIRE", "job", "worker", TTL_MS);
  const tab = await node.open();
  // Each reading takes as long as one of many thousand locks.
  let readings = 0;
  await tab.page.route("**/command", async (route) => {
    if (route.request().postData().includes("LOCK.LIST")) await sleep(SLOW_READING_MS).then(() => readings++);
    await route.continue();
  });
  await tab.signIn(TOKEN);
  await tab.shows("#locks:not(.outdated)", "worker");
  const first = readings;
  await until("the next reading ends", async () => {
    assert.equal(await tab.page.textContent("#locks .age"), "");
    return readings > first;
  });
  await tab.page.unrouteAll({ behavior: "wait" });
  await tab.close();
}

async function manyTabs() {
  const [leader, follower, third] = await startCluster(() => ({ "raft-wait-timeout": 600_000 }));
  const tabs = [await follower.signIn()];
  while (tabs.length < TABS) {
    tabs.push(await tabs[0].another());
    await tabs.at(-1).signIn(TOKEN);
  }
  await leader.client.call("LOCK.ACQUIRE", "job", "worker", TTL_MS);
  for (const tab of tabs) {
    await tab.shows("#locks:not(.outdated) #lock-rows", "worker");
    await tab.shows("#events", "granted: job");
  }
  // Without a leader, every read would keep a connection.
  await Promise.all([leader.stop(), third.stop()]);
  for (const tab of tabs) await tab.shows("#verdict", "Failing");
  for (const tab of tabs) await tab.close(NO_ANSWER);
}

runTests([readingsThatTakeLong, aTableThatIsSlowToRead, manyTabs]);

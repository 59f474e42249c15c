// The console on a bad day: nodes that hang, restart or refuse, in a cluster and on a single server.
// Usage: node console_outages.js SERVER_BINARY BROWSER [TEST…]
const assert = require("node:assert/strict");
const fs = require("node:fs");
const { ELECTION_TIMEOUT_MS, NO_ANSWER, Node, TOKEN, runTests, startCluster, until } = require("./console_nodes.js");

const TTL_MS = 600_000;

/** @type {(tab: import("./console_page.js").Console) => Promise<void>} */
const scrollDown = (tab) => tab.page.evaluate(() => scrollTo(0, document.body.scrollHeight));

async function aLeaderThatHangs() {
  const [leader, follower] = await startCluster();
  await leader.client.call("LOCK.ACQUIRE", "job", "worker", TTL_MS);
  const [frozen, other] = await Promise.all([leader.signIn(), follower.signIn()]);
  for (const tab of [frozen, other]) await tab.shows("#verdict", "Healthy: all 3 nodes answer, and node 1 leads");
  await frozen.page.setViewportSize({ width: 1280, height: 400 });
  await frozen.button("Break job").click();
  leader.child.kill("SIGSTOP");

  const election = await other.shows("#elections li", /node [23] leads, after .* without a leader/);
  const [, amount, unit] = /after ([\d.]+) (m?s)/.exec(await election.textContent());
  assert.ok(amount * (unit === "s" ? 1000 : 1) >= ELECTION_TIMEOUT_MS, await election.textContent());
  await other.shows("#verdict", /^Degraded: no answer from node 1; one more failure stops the cluster\. Node [23] leads\.$/);

  const verdict = await frozen.shows("#verdict.bad", "this node does not answer");
  await frozen.shows("#connection", "no connection");
  await frozen.shows("#locks.outdated .age", /this node does not answer\. This is the last known state, from \d/);
  await frozen.typeConfirmation();
  await frozen.shows("#notice", "Breaking job was not attempted");
  await scrollDown(frozen);
  await frozen.assertInView(verdict);
  await frozen.assertFits("frozen");

  await follower.client.call("LOCK.ACQUIRE", "meanwhile", "worker", TTL_MS);
  leader.child.kill("SIGCONT");
  await frozen.shows("#locks:not(.outdated)", "meanwhile");
  await frozen.shows("#verdict", /^Healthy: all 3 nodes answer, and node [23] leads/);
  await frozen.shows("#connection", "live");
  // It has slept through the election, and cannot know how long that took.
  await frozen.shows("#elections li", /node [23] leads($|, after at least)/);
  assert.equal(await follower.client.exists("job"), 1);
  await other.close(NO_ANSWER);
  await frozen.close(NO_ANSWER);
}

async function aClusterWithoutAMajority() {
  const [leader, follower, third] = await startCluster(() => ({ "raft-wait-timeout": 1000 }));
  await follower.client.call("FEED.CREATE", "changes", "PREFIX", "watched:", "MAXLEN", 10);
  for (const key of ["early", "job"]) await follower.client.call("LOCK.ACQUIRE", key, "worker", TTL_MS);
  const tab = await follower.signIn();
  await tab.button("Break early").click();
  await tab.confirm();
  await tab.shows("#events", "broken: early");
  await tab.shows("#feeds", "changes watches");
  const events = await tab.page.locator("#events li").allTextContents();

  await Promise.all([leader.stop(), third.stop()]);
  await tab.shows("#verdict.bad", "Failing");
  await tab.shows("#locks.outdated .age", /cannot be read: this node knows no leader.* last known state/);
  await tab.shows("#feeds-section.outdated .age", "The feeds cannot be read: this node knows no leader");
  const asked = { method: "POST", headers: { Authorization: `Bearer ${TOKEN}`, "Content-Type": "application/json" }, body: '[["LOCK.LIST", 0]]' };
  assert.match(await (await fetch(`http://127.0.0.1:${follower.adminPort}/command`, asked)).text(), /CLUSTERDOWN/);
  await tab.page.click("#facts-section summary");
  await tab.shows("#facts div", /^Leadernone with a majority$/);
  await tab.button("Break job").click();
  await tab.confirm();
  await scrollDown(tab);
  await tab.assertInView(await tab.shows("#notice.bad", "Breaking job failed: CLUSTERDOWN"));
  await tab.assertFits("refused");
  assert.match(follower.log(), /break the lock 'job'.*CLUSTERDOWN/);
  // All those errors were the console's own.
  assert.equal(await follower.info("errorstat_CLUSTERDOWN"), undefined);
  await tab.shows("#facts div", /^Refused commands0$/);

  // The member applies its log again, seconds after the events. The operator stays signed in.
  await follower.stop();
  await tab.shows("#verdict", "this node does not answer");
  await follower.spawn();
  await tab.shows("#nodes .lost .id", "1");
  await tab.shows("#nodes .lost .id", "3");
  assert.equal(await tab.page.locator("#members button:enabled", { hasText: "Hand over" }).count(), 0);
  await Promise.all([leader, third].map((node) => node.spawn()));
  await tab.shows("#verdict", "Healthy");
  await tab.shows("#events", "broken: early");
  assert.deepEqual(await tab.page.locator("#events li").allTextContents(), events);
  await tab.page.locator("#notice").waitFor({ state: "hidden", timeout: 15_000 });
  await tab.close(NO_ANSWER);
}

async function aLeaderWhoseMemoryIsFull() {
  const [leader, follower] = await startCluster();
  const tabs = await Promise.all([leader.signIn(), follower.signIn()]);
  await leader.client.config("SET", "maxmemory-policy", "volatile-lru", "maxmemory", "1");
  await until("writes are refused", () => follower.client.set("key", "value").then(() => false, (error) => /^OOM/.test(error.message)));
  for (const tab of tabs) await tab.shows("#verdict.bad", "Failing: this node refuses writes (OOM");
  await leader.client.config("SET", "maxmemory-policy", "noeviction", "maxmemory", "0");
  for (const tab of tabs) {
    await tab.shows("#verdict", "Healthy");
    await tab.close();
  }
}

async function aSingleServer() {
  const node = await Node.start(() => ({ appendonly: "yes", appendfsync: "always" }));
  await node.client.call("LOCK.ACQUIRE", "early", "worker", TTL_MS);
  await node.client.del("early");
  const tab = await node.signIn();
  await tab.shows("#verdict.good", "Healthy: a single server");
  await tab.shows("#commits-title", "Journal sync time");
  await tab.shows("#events", "broken: early");
  for (const name of ["nodes", "members", "groups", "autopilot", "jobs", "elections"]) {
    assert.ok(await tab.page.isHidden(`#${name}-section`), name);
  }
  await tab.assertFits("single");

  await node.client.config("SET", "min-replicas-to-write", 1);
  await assert.rejects(node.client.set("key", "value"), /NOREPLICAS/);
  await tab.shows("#verdict.bad", "this node refuses writes (NOREPLICAS");

  await node.client.config("SET", "min-replicas-to-write", 0);
  await node.client.call("LOCK.ACQUIRE", "brief", "worker", 1);
  await tab.shows("#events", "expired: brief");
  await node.stop("SIGTERM");
  await tab.shows("#verdict", "this node does not answer");
  await node.spawn();
  await node.client.call("LOCK.ACQUIRE", "late", "worker", TTL_MS);
  await tab.shows("#events", "granted: late");
  assert.equal(await tab.page.locator("#events li").count(), 1, "its journal has no times, so the old events are left out");
  await tab.close(NO_ANSWER);
}

async function aBackupThatFails() {
  const node = await Node.start(({ addr, dir }) => ({
    raft: "yes", "raft-peers": addr, "availability-zone": "<b>west", "backup-url": `file://${dir}/store`, "backup-lag": 1,
  }));
  const { child, client, dir } = node;
  const tab = await node.signIn();
  await tab.shows("#verdict", "Healthy");
  for (const name of ["members", "autopilot", "backup"]) await tab.page.click(`#${name}-section summary`);
  await tab.shows("#members td", "<b>west");
  await tab.shows("#autopilot-state", /^on/);
  await tab.shows("#backup-state", /s old$/);
  await tab.shows("#backup div", `URLfile://${dir}/store`);
  await client.call("RAFT.AUTOPILOT", "PAUSE");
  await tab.shows("#verdict", "the autopilot is paused");

  // A file takes the place of the store's directory.
  child.kill("SIGSTOP");
  fs.renameSync(`${dir}/store`, `${dir}/moved`);
  fs.writeFileSync(`${dir}/store`, "");
  child.kill("SIGCONT");
  await client.set("key", "value");
  await tab.shows("#verdict", "the backup is failing");
  await tab.shows("#backup .bad", /./);
  await tab.assertFits("backup");

  fs.rmSync(`${dir}/store`);
  fs.renameSync(`${dir}/moved`, `${dir}/store`);
  await tab.shows("#backup div", /^Errornone$/);
  await tab.close();
}

async function replicasThatLoseTheirSource() {
  const source = await Node.start(() => ({ "repl-diskless-sync-delay": 0 }));
  const single = await Node.start();
  const [leader, follower] = await startCluster();
  const tabs = await Promise.all([single.signIn(), follower.signIn()]);
  for (const node of [single, leader]) {
    await node.client.replicaof("127.0.0.1", source.port);
    await until("it has copied its source", async () => await node.info("master_link_status") === "up");
  }
  for (const [at, kind] of ["server", "cluster"].entries()) {
    await tabs[at].shows("#verdict.warn", `This ${kind} is a read-only replica of ${source.addr}, until a cut-over or REPLICAOF NO ONE. Healthy`);
  }
  await source.stop();
  for (const tab of tabs) await tab.shows("#verdict", "Degraded: the link to the source is not up");
  await tabs[1].assertFits("replica");
  for (const node of [single, leader]) await node.client.replicaof("NO", "ONE");
  for (const tab of tabs) {
    await tab.shows("#verdict.good", /^Healthy/);
    await tab.close();
  }
}

runTests([aLeaderThatHangs, aClusterWithoutAMajority, aLeaderWhoseMemoryIsFull, aSingleServer, aBackupThatFails, replicasThatLoseTheirSource]);

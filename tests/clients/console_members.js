// The console of a cluster: its members and groups, the actions on them, and the popped jobs.
// Usage: node console_members.js SERVER_BINARY BROWSER [TEST…]
const assert = require("node:assert/strict");
const { NO_ANSWER, runTests, startCluster, until } = require("./console_nodes.js");

/** Pixels. */
const LOCKS_TOP_MAX = 300;
/** By how much two nodes may differ in the time of an election, which each rounds to seconds. */
const ROUNDING_MS = 2000;

/**
 * The row of a table that begins with this id.
 * @type {(table: string, id: number) => string}
 */
const row = (table, id) => `#${table} tr:has(td:first-child :text-is("${id}"))`;

async function membersAndTheirClients() {
  const nodes = await startCluster();
  const addr = (id) => nodes[id - 1].addr;
  const tab = await nodes[0].signIn();
  const { page } = tab;
  await tab.shows("#verdict", "Healthy: all 3 nodes answer, and node 1 leads");
  assert.equal(await page.isVisible("#members"), false, "the table is not folded");
  await page.click("#members-section summary");
  for (const [id, role] of [[1, "leader"], [2, "follower"], [3, "follower"]]) {
    await tab.shows(row("members", id), new RegExp(`${addr(id)}.*${role}`));
  }
  assert.ok(await tab.button(/^Hand leadership over to node 1/).isDisabled(), "it leads already");

  // Leadership goes to node 2, by keyboard.
  await tab.button(/^Hand leadership over to node 2/).press("Enter");
  await tab.confirm();
  await tab.shows("#notice", `node 2 at ${addr(2)} leads now`);
  await tab.shows(row("members", 2), "leader");
  await tab.shows("#elections li", "node 2 leads");
  await tab.shows("#nodes .leads .id", "2");

  // This program has one connection to each node.
  await tab.shows("#follower-clients", `1 at node 1 (${addr(1)})`);
  await tab.shows("#follower-clients", `1 at node 3 (${addr(3)}). If they come through HAProxy, restart those nodes`);
  await tab.assertFits("members");
  await nodes[1].client.config("SET", "raft-preferred-zone", "elsewhere");
  await tab.shows("#follower-clients", "Leave them until the preferred zone leads");
  await nodes[1].client.config("SET", "raft-preferred-zone", "");

  nodes[2].child.kill("SIGSTOP");
  await tab.shows("#follower-clients", "Leave them until all nodes answer");
  await tab.shows("#verdict", "Degraded: no answer from node 3");
  await tab.shows("#nodes .lost .id", "3");
  nodes[2].child.kill("SIGCONT");
  await tab.shows("#verdict", "Healthy");

  // Node 3 is removed only after its address has been typed.
  await tab.button(/^Remove node 3/).click();
  await tab.shows("#confirm-text", "one more failure stops the cluster");
  await page.fill("#confirm-input", addr(2));
  assert.ok(await page.isDisabled("#confirm-yes"), "another address was typed");
  await page.keyboard.press("Enter");
  assert.ok(await page.isVisible("#confirm"));
  await tab.button("Cancel").click();
  assert.equal(await page.locator("#members tr").count(), 3);
  await tab.button(/^Remove node 3/).click();
  await page.fill("#confirm-input", addr(3));
  await page.click("#confirm-yes");
  await tab.shows("#notice", "was removed");
  await page.locator(row("members", 3)).waitFor({ state: "detached" });
  assert.equal(await page.locator("#members tr").count(), 2);
  assert.equal(await nodes[1].info("raft_members"), "2");
  await tab.shows("#verdict.warn", "Degraded: one more failure stops the cluster.");
  await tab.shows("#follower-clients", "Leave them until the cluster has three voters");
  nodes[0].client.disconnect();
  await page.locator("#follower-clients").waitFor({ state: "hidden" });
  await tab.close();
  await assertRemoved(nodes[2]);
}

/**
 * Checks that the console of a node says that it was removed, and blames no other member.
 * @param {import("./console_nodes.js").Node} node
 */
async function assertRemoved(node) {
  const tab = await node.signIn();
  await tab.shows("#verdict.bad", /^Failing: this node was removed from its cluster\. Stop it/);
  await tab.shows("#locks .age", "cannot be read: this node was removed");
  await tab.page.click("#facts-section summary");
  await tab.shows("#facts div", /^Readyno: it was removed/);
  assert.doesNotMatch(await tab.page.innerText("body"), /majority|lost/);
  await tab.assertFits("removed");
  await tab.close(NO_ANSWER);
}

async function membersThatLeadOrAreDownWhenRemoved() {
  const [first, second, third] = await startCluster();
  await third.stop();
  for (const id of [3, 1]) await second.client.call("RAFT.NODE", "REMOVE", id);
  await third.spawn();
  for (const node of [first, third]) await assertRemoved(node);
}

async function anElectionBeforeARestart() {
  const [leader, follower] = await startCluster();
  const electedAt = async (node) => {
    const tab = await node.signIn();
    const line = await (await tab.shows("#elections li:last-child", /^[\d :-]+: node 1 leads/)).textContent();
    await tab.close(NO_ANSWER);
    return Date.parse(line.split(": ")[0]);
  };
  const began = await electedAt(leader);
  await follower.stop();
  await until("a restart is clearly later", () => Date.now() > began + 2 * ROUNDING_MS);
  await follower.spawn();
  const shown = await electedAt(follower);
  assert.ok(Math.abs(shown - began) <= ROUNDING_MS, `it is ${shown - began} ms late`);
}

async function jobsAndGroups() {
  const nodes = await startCluster();
  const r = nodes[0].client;
  const tab = await nodes[0].signIn();
  const { page } = tab;

  // One of two queues is covered.
  await r.config("SET", "redeliver-keys", "mail");
  await (await tab.shows("#jobs-section summary", "redelivery on")).click();
  assert.equal(await page.isVisible("#jobs-hint"), false, "no pop was uncovered yet");
  const worker = r.duplicate();
  for (const key of ["mail", "mail", "reports"]) {
    await worker.lpush(key, "job");
    await worker.brpop(key, 0);
  }
  worker.disconnect();
  for (const text of [/^Covered pops2$/, /^Uncovered blocking pops1$/, /^Unconfirmed jobs0$/, /^Returned jobs0$/]) {
    await tab.shows("#jobs div", text);
  }
  await tab.shows("#jobs-hint");

  // With eight groups the locks still begin on the first screen.
  for (const group of [0, 0, 1, 0, 1, 2, 3]) await r.call("RAFT.GROUP", "SPLIT", group);
  await tab.shows("#verdict.warn", "redeliver-keys cannot act (inactive-several-groups)");
  await r.config("SET", "redeliver-keys", "");
  await tab.shows("#verdict", "all 8 groups have a leader");
  const top = await page.locator("#lock-table").evaluate((table) => table.getBoundingClientRect().top + scrollY);
  assert.ok(top < LOCKS_TOP_MAX, `the locks begin ${top} px down`);

  await page.click("#groups-section summary");
  assert.equal(await page.locator("#groups tr").count(), 8);
  const transfer = page.locator(`${row("groups", 7)} button:enabled`).last();
  const successor = await transfer.textContent();
  await transfer.click();
  await tab.confirm();
  await tab.shows("#notice", `node ${successor} leads group 7 now`);
  await tab.button("Close the notice").click();
  assert.ok(await page.isHidden("#notice"));
  await tab.shows(row("groups", 7), `node ${successor}`);

  // These keys are in all groups, so another node leads for some.
  const keys = [..."abcdefghij"].map((letter) => `job:${letter.repeat(3)}`);
  for (const key of keys) await r.call("LOCK.ACQUIRE", key, "worker", 600_000);
  await tab.shows("#locks-summary", "10 locks");
  await tab.assertFits("groups");
  for (const key of keys) {
    await tab.button(`Break ${key}`).click();
    await tab.confirm();
    await tab.shows("#notice", `${key} was broken`);
  }
  assert.equal(await r.exists(keys), 0);

  await nodes[2].stop();
  await tab.shows(row("groups", 7), "3 (lost)");
  await tab.shows("#verdict", "one more failure stops the cluster");
  await nodes[1].stop();
  await tab.shows("#verdict.bad", "no leader with a majority in groups");
  await tab.shows(`${row("groups", 7)} .bad`, /^no$/);
  await tab.close();
}

async function theLoadOfOtherNodes() {
  const nodes = await startCluster();
  const tab = await nodes[1].signIn();
  const worker = nodes[2].client.duplicate({ connectionName: "<b>busy" });
  const working = (async () => {
    for (;;) await worker.pipeline(Array(20).fill(["hincrby", "counts", "field", 1])).exec().then(([[error]]) => assert.ifError(error));
  })().catch(() => {});
  await tab.page.click("#load-section summary");
  await tab.shows("#busy-clients tr:first-child", /<b>busyid \d+, at node 3/);
  await tab.shows("#busy-commands tr", /^HINCRBY[1-9]/);
  await tab.assertFits("load");
  worker.disconnect();
  await working;
  await nodes[2].stop();
  await tab.shows("#load-gaps", "This lacks node 3");
  await tab.close();
}

async function aHandOverToAMemberThatHangs() {
  const nodes = await startCluster();
  const tab = await nodes[0].signIn();
  await tab.page.click("#members-section summary");
  await tab.button(/^Hand leadership over to node 3/).click();
  nodes[2].child.kill("SIGSTOP");
  await tab.confirm();
  await tab.shows("#notice.warn #notice-text", /^node [12] leads now, not node 3 at .*: ERR node 3 /);
  await tab.close();
}

runTests([theLoadOfOtherNodes, aHandOverToAMemberThatHangs, membersAndTheirClients, membersThatLeadOrAreDownWhenRemoved, anElectionBeforeARestart, jobsAndGroups]);

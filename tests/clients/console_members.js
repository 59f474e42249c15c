// The console of a cluster in Chromium: the members, a hand-over of leadership, a removal that must be
// confirmed by typing, the popped jobs, the autopilot and the backup.
// Usage: node console_members.js SERVER_BINARY BROWSER [SCREENSHOTS]
const assert = require("assert");
const { spawn } = require("child_process");
const fs = require("fs");
const net = require("net");
const os = require("os");
const path = require("path");
const Redis = require("ioredis");
const { openConsole, isWiderThanWindow } = require("./console_page");

const [binary, browser, screenshots] = process.argv.slice(2);
const TOKEN = "token";
const LOCKS_TOP_MAX = 300; // Pixels.
const nodes = [];

/** Three ports that are free now. */
async function freePorts() {
  const servers = [0, 1, 2].map(() => net.createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => new Promise((done) => server.once("listening", done))));
  const ports = servers.map((server) => server.address().port);
  await Promise.all(servers.map((server) => new Promise((done) => server.close(done))));
  return ports;
}

/** Starts an empty node. `more` makes further directives of its port and directory. */
async function startNode(more = () => ({})) {
  const [port, raftPort, adminPort] = await freePorts();
  const dir = fs.mkdtempSync(path.join(os.tmpdir(), "holdfast-console-"));
  const log = fs.openSync(path.join(dir, "log"), "a");
  const options = {
    port, "raft-port": raftPort, "admin-port": adminPort, "admin-token": TOKEN, dir, raft: "yes", "raft-secret": "console",
    ...more(port, dir),
  };
  const args = Object.entries(options).flatMap(([name, value]) => [`--${name}`, String(value)]);
  const child = spawn(binary, args, { stdio: ["ignore", log, log] });
  const client = new Redis({ port, host: "127.0.0.1" });
  client.on("error", () => {}); // It tries again until the node listens.
  nodes.push({ port, adminPort, dir, child, client });
  await client.ping();
}

/** A cluster of one with raft-peers, a zone and a backup. */
async function checkAutopilotAndBackup() {
  await startNode((port, dir) => ({
    "raft-peers": `127.0.0.1:${port}`, "availability-zone": "<b>west", "backup-url": `file://${dir}/store`, "backup-lag": 1,
  }));
  const { adminPort, child, client, dir } = nodes.at(-1);
  const { page, complaints, close } = await openConsole(browser, adminPort, TOKEN);
  const shows = (selector, hasText) => page.locator(selector, { hasText }).waitFor();
  await shows("#verdict", "Healthy");
  for (const name of ["members", "autopilot", "backup"]) await page.locator(`#${name}-section summary`).click();
  await shows("#members td", "<b>west");
  await shows("#autopilot-state", /^on/);
  await shows("#backup-state", /s old$/);
  await client.call("RAFT.AUTOPILOT", "PAUSE");
  await shows("#verdict", "the autopilot is paused");

  // A file takes the place of the store's directory.
  child.kill("SIGSTOP");
  fs.renameSync(`${dir}/store`, `${dir}/moved`);
  fs.writeFileSync(`${dir}/store`, "");
  child.kill("SIGCONT");
  await client.set("key", "value");
  await shows("#verdict", "the backup is failing");
  await shows("#backup .bad", /./);
  if (screenshots) await page.screenshot({ path: `${screenshots}/console-autopilot.png`, fullPage: true });
  await page.setViewportSize({ width: 400, height: 900 });
  assert.equal(await isWiderThanWindow(page), false, "a narrow window scrolls sideways");
  assert.deepEqual(complaints, []);
  await close();
}

async function main() {
  for (let i = 0; i < 3; i++) await startNode();
  await nodes[0].client.call("RAFT.CLUSTER", "INIT");
  for (const node of nodes.slice(1)) await node.client.call("RAFT.CLUSTER", "JOIN", `127.0.0.1:${nodes[0].port}`);

  const { page, complaints, close } = await openConsole(browser, nodes[0].adminPort, TOKEN);
  await page.locator("#verdict", { hasText: "Healthy: all 3 nodes answer, and node 1 leads" }).waitFor();
  assert.equal(await page.locator("#members").isVisible(), false, "the table is not folded");
  await page.locator("#members-section summary").click();
  const row = (id) => page.locator("#members tr").filter({ has: page.locator(`td:first-child:text-is("${id}")`) });
  const addr = (id) => `127.0.0.1:${nodes[id - 1].port}`;
  for (const [id, role] of [[1, "leader"], [2, "follower"], [3, "follower"]]) {
    await row(id).filter({ hasText: role }).filter({ hasText: addr(id) }).waitFor();
  }
  assert.equal(await row(1).getByRole("button", { name: /^Hand leadership over/ }).isDisabled(), true, "it leads already");
  if (screenshots) await page.screenshot({ path: `${screenshots}/console-members.png` });

  // Leadership goes to node 2, by keyboard.
  await row(2).getByRole("button", { name: /^Hand leadership over/ }).focus();
  await page.keyboard.press("Enter");
  await page.waitForFunction(() => document.activeElement.id === "confirm-input");
  await page.keyboard.type("2");
  await page.keyboard.press("Enter");
  await page.locator("#notice", { hasText: "node 2 at" }).waitFor();
  await row(2).filter({ hasText: "leader" }).waitFor();
  await page.locator("#elections li", { hasText: "node 2 leads" }).first().waitFor();
  await page.locator("#nodes .leads .id", { hasText: "2" }).waitFor();

  // This program has one connection to each node.
  const left = (hasText) => page.locator("#follower-clients", { hasText }).waitFor();
  await left(`1 at node 1 (${addr(1)})`);
  await left(`1 at node 3 (${addr(3)}). If they come through HAProxy, restart those nodes`);
  if (screenshots) await page.screenshot({ path: `${screenshots}/console-followers.png` });
  await nodes[1].client.config("SET", "raft-preferred-zone", "elsewhere");
  await left("Leave them until the preferred zone leads");
  await nodes[1].client.config("SET", "raft-preferred-zone", "");

  nodes[2].child.kill("SIGSTOP");
  await left("Leave them until all nodes answer");
  await page.locator("#verdict", { hasText: "Degraded: no answer from node 3" }).waitFor();
  await page.locator("#nodes .lost .id", { hasText: "3" }).waitFor();
  nodes[2].child.kill("SIGCONT");
  await page.locator("#verdict", { hasText: "Healthy" }).waitFor();

  for (const node of [nodes[0], nodes[2]]) node.client.disconnect();
  await page.locator("#follower-clients").waitFor({ state: "hidden" });

  // A follower's console also says that the cluster is a replica.
  await startNode(() => ({ raft: "no" }));
  await nodes[1].client.replicaof("127.0.0.1", nodes[3].port);
  await page.locator("#verdict.warn", { hasText: `This cluster is a read-only replica of ${addr(4)}` }).waitFor();
  for (let tries = 0; !(await nodes[1].client.info("replication")).includes("master_link_status:up"); tries++) {
    assert.ok(tries < 600, "the cluster has not copied its source");
    await page.waitForTimeout(100);
  }
  if (screenshots) await page.screenshot({ path: `${screenshots}/console-replica.png` });
  await nodes[1].client.replicaof("NO", "ONE");
  await page.locator("#verdict.good", { hasText: /^Healthy/ }).waitFor();

  // Node 3 is removed only after its address has been typed.
  const remove = row(3).getByRole("button", { name: /^Remove/ });
  await remove.click();
  await page.fill("#confirm-input", addr(2));
  assert.equal(await page.locator("#confirm-yes").isDisabled(), true, "another address was typed");
  await page.keyboard.press("Enter");
  assert.equal(await page.locator("#confirm").isVisible(), true);
  await page.getByRole("button", { name: "Cancel" }).click();
  assert.equal(await page.locator("#members tr").count(), 3);
  await remove.click();
  await page.fill("#confirm-input", addr(3));
  await page.locator("#confirm-yes").click();
  await page.locator("#notice", { hasText: "was removed" }).waitFor();
  await row(3).waitFor({ state: "detached" });
  assert.equal(await page.locator("#members tr").count(), 2);
  const info = await nodes[1].client.info("raft");
  assert.ok(/raft_members:2\r/.test(info), info);

  // One of two queues is covered.
  const worker = nodes[0].client.duplicate();
  await worker.config("SET", "redeliver-keys", "queue:*");
  await page.locator("#jobs-section summary", { hasText: "redelivery on" }).click();
  assert.equal(await page.locator("#jobs-hint").isVisible(), false, "no pop was uncovered yet");
  for (const key of ["queue:mail", "queue:mail", "huey.redis.shop"]) {
    await worker.lpush(key, "job");
    await worker.brpop(key, 0);
  }
  worker.disconnect();
  for (const hasText of [/^Covered pops2$/, /^Uncovered blocking pops1$/, /^Unconfirmed jobs0$/, /^Returned jobs0$/]) {
    await page.locator("#jobs div", { hasText }).waitFor();
  }
  await page.locator("#jobs-hint").waitFor();
  if (screenshots) await page.screenshot({ path: `${screenshots}/console-jobs.png`, fullPage: true });

  // With eight groups the locks still begin on the first screen.
  for (const group of [0, 0, 1, 0, 1, 2, 3]) await nodes[1].client.call("RAFT.GROUP", "SPLIT", group);
  await page.locator("#verdict.warn", { hasText: "redeliver-keys cannot act (inactive-several-groups)" }).waitFor();
  if (screenshots) await page.screenshot({ path: `${screenshots}/console-inactive.png`, fullPage: true });
  await nodes[1].client.config("SET", "redeliver-keys", "");
  await page.locator("#verdict", { hasText: "all 8 groups have a leader" }).waitFor();
  const top = await page.locator("#lock-table").evaluate((table) => table.getBoundingClientRect().top + scrollY);
  assert.ok(top < LOCKS_TOP_MAX, `the locks begin ${top} px down`);

  await page.setViewportSize({ width: 400, height: 900 });
  assert.equal(await isWiderThanWindow(page), false, "a narrow window scrolls sideways");
  assert.deepEqual(complaints, []);
  await close();
  await checkAutopilotAndBackup();
  console.log("console: members shown, leadership handed over, a member removed, autopilot and backup shown");
}

main().catch((error) => {
  console.error(error);
  for (const { dir } of nodes) console.error(fs.readFileSync(path.join(dir, "log"), "utf8").split("\n").slice(-10).join("\n"));
  process.exitCode = 1;
}).finally(() => {
  for (const { dir, child, client } of nodes) {
    client.disconnect();
    child.kill("SIGKILL");
    fs.rmSync(dir, { recursive: true, force: true });
  }
  process.exit();
});

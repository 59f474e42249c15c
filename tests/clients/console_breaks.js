// Breaking a lock in the console removes only what the dialog has shown: on one server, at a leader and at a follower.
// Usage: node console_breaks.js SERVER_BINARY BROWSER [TEST…]
const assert = require("node:assert/strict");
const { Node, runTests, startCluster, until } = require("./console_nodes.js");
const { PHONE } = require("./console_page.js");

const TTL_MS = 600_000;
const SEMAPHORE = ["PERMITS", 1, "LIMIT", 5];

/**
 * Breaks locks that change while the dialog is open, as a user who may run neither MULTI nor scripts.
 * @param {Node} node
 */
async function breakChangingLocks(node) {
  const r = node.client;
  await r.acl("SETUSER", "operator", "on", ">secret", "%R~*", "%W~app:*", "%W~theirs", "+@read", "+info", "+del");
  const acquire = (key, owner, ...options) => r.call("LOCK.ACQUIRE", key, owner, TTL_MS, ...options);
  const release = (key, owner) => r.call("LOCK.RELEASE", key, owner);
  const holders = async (key) => (await r.call("LOCK.INFO", key))?.find(Array.isArray).map(([, owner]) => owner);
  const delay = async (key, delayMs) => {
    await r.call("LOCK.ACQUIRE", key, "expired", 1, "DELAY", delayMs);
    await until("its holder has expired", async () => (await holders(key)).length === 0);
  };
  for (const key of ["app:renewed", "app:taken", "app:released", "app:replaced", "app:expired", "theirs"]) await acquire(key, "old");
  for (const key of ["app:semaphore", "app:joined"]) for (const owner of ["a", "b"]) await acquire(key, owner, ...SEMAPHORE);
  for (const key of ["app:delay", "app:delay-taken"]) await delay(key, TTL_MS);

  const tab = await node.signIn("secret", "operator");
  const attempt = async (key, meanwhile, notice) => {
    await tab.button(`Break ${key}`).click();
    await meanwhile(key);
    await tab.confirm();
    await tab.shows("#notice", notice);
  };
  const nothing = () => {};

  await attempt("app:renewed", (key) => r.call("LOCK.RENEW", key, "old", TTL_MS), "app:renewed was broken");
  await tab.shows("#events", "broken: app:renewed");
  await attempt("app:semaphore", (key) => release(key, "a"), "app:semaphore was broken");
  await attempt("app:delay", nothing, "app:delay was broken");
  await attempt("app:released", (key) => release(key, "old"), "app:released is free");
  assert.equal(await r.exists("app:renewed", "app:semaphore", "app:delay"), 0);

  // The same owner under a later token is another holder too.
  await attempt("app:taken", (key) => release(key, "old").then(() => acquire(key, "old")), "app:taken has another holder");
  assert.deepEqual(await holders("app:taken"), ["old"]);
  await attempt("app:delay-taken", (key) => r.del(key).then(() => acquire(key, "new")), "app:delay-taken has another holder");
  assert.deepEqual(await holders("app:delay-taken"), ["new"]);
  await attempt("app:joined", (key) => acquire(key, "new", ...SEMAPHORE), "no longer hold app:joined");
  assert.deepEqual(await holders("app:joined"), ["new"]);
  await attempt("app:replaced", (key) => r.del(key).then(() => r.set(key, "classic")), "app:replaced has another holder");
  assert.equal(await r.get("app:replaced"), "classic");
  await attempt("app:expired", (key) => release(key, "old").then(() => delay(key, TTL_MS)), "is in a new lock-delay");
  assert.deepEqual(await holders("app:expired"), []);

  await attempt("theirs", () => r.acl("SETUSER", "operator", "resetkeys", "%R~*", "%W~app:*"), "Breaking theirs failed: NOPERM");
  await tab.shows("#lock-rows", "theirsBreak is off");
  assert.ok(await tab.button("Break theirs").isDisabled() && await tab.button("Break app:taken").isEnabled());
  assert.deepEqual(await holders("theirs"), ["old"]);
  const logged = (key) => node.log().split("\n").findLast((line) => line.includes(`break the lock '${key}'`));
  assert.match(logged("app:renewed"), /the user 'operator' .* it was broken/);
  assert.match(logged("app:taken"), /nothing was done/);
  assert.match(logged("theirs"), /NOPERM/);
  await tab.close();
}

async function onOneServer() {
  await breakChangingLocks(await Node.start());
}

async function atALeaderAndAFollower() {
  const [leader, follower] = await startCluster();
  await breakChangingLocks(leader);
  await leader.client.flushall();
  await breakChangingLocks(follower);
}

async function inAnotherDatabase() {
  const node = await Node.start();
  const r = node.client;
  for (const db of [0, 1]) {
    await r.select(db);
    await r.call("LOCK.ACQUIRE", "job", `owner-in-${db}`, TTL_MS);
  }
  const tab = await node.signIn();
  await tab.shows("#lock-rows", "owner-in-0");
  await tab.page.fill("#db", "1");
  await tab.button("Break job").click();
  await tab.shows("#confirm-text", /^job in database 1\s+Held by owner-in-1/);
  // A space that comes with a pasted word is ignored.
  await tab.page.keyboard.type(" ");
  await tab.confirm();
  await tab.shows("#notice", "job was broken");
  assert.equal(await r.exists("job"), 0);
  await r.select(0);
  assert.equal(await r.exists("job"), 1);
  await tab.close();
}

async function awkwardNamesOnAPhone() {
  const node = await Node.start();
  const long = "x".repeat(500);
  const keys = [
    [long, long],
    ["cafe\u0301", "cafe\u0301"],
    ["замок", "замок"],
    ["two\nlines", "two\\nlines"],
    ["back\\slash", "back\\\\slash"],
    ["space ", "space\\u{20}"],
    [Buffer.from([0xff, 0]), "\\xff\\x00"],
    ["<b>bold</b>", "<b>bold</b>"],
  ];
  for (const [key] of keys) await node.client.call("LOCK.ACQUIRE", key, "o".repeat(200), TTL_MS);
  const tab = await node.signIn();
  await tab.page.setViewportSize(PHONE);
  // A search for the composed accent finds the decomposed one.
  await tab.page.fill("#search", "caf\u00e9");
  await tab.shows("#locks-summary", /^1 lock,/);
  // A name is found as it is, and as it is shown.
  for (const text of ["back\\slash", "back\\\\slash"]) {
    await tab.page.fill("#search", text);
    await tab.shows("#lock-rows tr:only-child", "back\\\\slash");
  }
  await tab.page.fill("#search", "");
  for (const [key, shown] of keys) {
    await tab.button(`Break ${shown}`).click();
    await tab.shows("#confirm-text", shown);
    await tab.shows("#confirm-word", /^[ -~]{1,60}$/);
    if (key === long) await tab.assertFits("long-name");
    await tab.assertInView(tab.page.locator("#confirm-yes"));
    await tab.confirm();
    await tab.assertInView(await tab.shows("#notice", `${shown.slice(-20)} was broken`));
    if (key === long) await tab.assertFits("long-name-broken");
    assert.equal(await node.client.exists(key), 0);
  }
  await tab.close();
}

async function descriptionsEmojiAndASecondEnter() {
  const node = await Node.start();
  await node.client.call("LOCK.ACQUIRE", "🔒".repeat(100), "worker", TTL_MS);
  await node.client.call("LOCK.ACQUIRE", "job", "worker", TTL_MS, "DATA", "billing-7:4711");
  const waiter = node.client.duplicate();
  waiter.call("LOCK.ACQUIRE", "job", "next", TTL_MS, "BLOCK", 0).catch(() => {});
  const tab = await node.signIn();
  await tab.shows("#lock-rows td", /^(🔒)+…(🔒)+$/);
  await tab.page.fill("#search", "Billing-7");
  await tab.shows("#locks-summary", /^1 lock, 1 waiting/);
  // The lock passes to the waiter, so its row and its button stay.
  await tab.button("Break job").press("Enter");
  await tab.page.keyboard.press("Escape");
  await tab.shows("button:focus", "Break");
  await tab.page.fill("#search", "job");
  await tab.button("Break job").press("Enter");
  await tab.confirm();
  await tab.page.keyboard.press("Enter");
  await tab.shows("#notice", "job was broken");
  assert.ok(await tab.page.isHidden("#confirm"));
  waiter.disconnect();
  await tab.close();
}

runTests([descriptionsEmojiAndASecondEnter, onOneServer, atALeaderAndAFollower, inAnotherDatabase, awkwardNamesOnAPhone]);

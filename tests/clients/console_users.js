// Signing in to the console, over HTTP and HTTPS, and what users with few rights see.
// Usage: node console_users.js SERVER_BINARY BROWSER [TEST…]
const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const { NO_ANSWER, Node, TOKEN, freePort, runTests, startCluster } = require("./console_nodes.js");

const TTL_MS = 600_000;

async function withAPasswordAlone() {
  const password = " пароль: 1 ";
  const node = await Node.start(() => ({ requirepass: password, "admin-token": "жетон" }));
  await node.client.acl("SETUSER", "team:анна", "on", ">a:b", "~*", "+@all");
  const tab = await node.signIn("неверный");
  await tab.shows("#sign-in-error", "The token or password is wrong.");
  await tab.signIn("опять неверный", "team:анна");
  await tab.shows("#sign-in-error", "Attempt 2: The user or password is wrong");
  await tab.assertFits("sign-in");
  for (const [secret, user] of [[password, ""], ["жетон", ""], ["a:b", "team:анна "]]) {
    await tab.signIn(secret, user);
    await tab.shows("#verdict", "Healthy");
    await tab.button("Sign out").click();
  }
  await tab.shows("#sign-in");
  assert.equal(await node.info("acl_access_denied_auth"), "2", "only the wrong passwords are failed logins");
  await tab.close();
}

async function withFewRights() {
  const node = await Node.start();
  const r = node.client;
  await r.call("LOCK.ACQUIRE", "job", "worker", TTL_MS);
  await r.acl("SETUSER", "reader", "on", ">secret", "~*", "+@read");
  const tab = await node.signIn("secret", "reader");
  await tab.shows("#lock-rows", "worker");
  await tab.shows("#connection", "live");
  await tab.shows("#verdict", "This user may not see the health (INFO).");
  await tab.shows("#rights", /^The user reader may not see the health .*, or break locks \(DEL\)\.$/);
  assert.ok(await tab.button("Break job").isDisabled());
  await tab.assertFits("reader");

  await r.acl("SETUSER", "reader", "+info");
  await tab.shows("#verdict", "Healthy");
  await tab.shows("#rights", "The user reader may not see the busiest clients (CLIENT LIST), see the slow log (SLOWLOG GET), or break locks (DEL).");
  await tab.page.click("#load-section summary");
  await tab.shows("#load-gaps", "This user may not see the busiest clients (CLIENT LIST).");
  assert.equal(await tab.page.locator("#busy-clients tr").count(), 0);
  await r.acl("SETUSER", "reader", "+del", "resetkeys", "%R~*");
  await tab.shows("#lock-rows", "Break is off: this user may not run DEL on this key");
  assert.ok(await tab.button("Break job").isDisabled());
  assert.deepEqual(await r.acl("LOG"), [], "the page has sent what the user may not run");

  // The locks of database 0 must not pass for those of another.
  await tab.page.fill("#db", "1");
  await tab.shows("#locks .age", /cannot be read: NOPERM .*'select'/);
  assert.equal(await tab.page.locator("#lock-rows tr").count(), 0);
  await tab.close();
}

async function withTheRulesOfTheManual() {
  const [, follower] = await startCluster();
  const manual = fs.readFileSync(path.join(__dirname, "../../docs/operating/monitoring.md"), "utf8");
  for (const [, rules] of manual.matchAll(/^ACL SETUSER (.*)$/gm)) await follower.client.acl("SETUSER", ...rules.split(" "));
  await follower.client.call("LOCK.ACQUIRE", "job", "worker", TTL_MS);
  const tab = await follower.signIn("PASSWORD", "viewer");
  await tab.shows("#lock-rows", "worker");
  await tab.shows("#rights", /^The user viewer may not break locks \(DEL\), hand leadership over .*, or remove members/);
  await tab.page.click("#members-section summary");
  assert.equal(await tab.page.locator("#members button:enabled").count(), 0);

  await tab.button("Sign out").click();
  await tab.signIn("PASSWORD", "operator");
  await tab.button("Break job").click();
  assert.equal(await tab.page.textContent("#rights"), "");
  await tab.confirm();
  await tab.shows("#notice", "job was broken");
  await tab.page.click("#members-section summary");
  await tab.page.locator("#members button:enabled", { hasText: "Hand over" }).first().click();
  await tab.confirm();
  await tab.shows("#notice", "leads now");
  await tab.close();
}

async function afterAChangeOfPassword() {
  const node = await Node.start();
  const r = node.client;
  for (const name of ["ann", "bob"]) {
    await r.acl("SETUSER", name, "on", ">secret", `~${name}:*`, "+@read", "+info", "+del");
    await r.call("LOCK.ACQUIRE", `${name}:job`, "worker", TTL_MS);
  }
  const tab = await node.signIn("secret", "ann");
  await tab.shows("#events", "ann:job");
  await tab.button("Break ann:job").click();
  await r.acl("SETUSER", "ann", "resetpass", ">other");
  await tab.shows("#sign-in-error", "no longer accepts");
  assert.doesNotMatch(await tab.page.content(), /ann:job/);

  await tab.signIn("secret", "bob");
  await tab.shows("#events", "bob:job");
  await tab.shows("#lock-rows", "bob:job");
  assert.doesNotMatch(await tab.page.content(), /ann:job/);
  // What a user may no longer read leaves the page too.
  await r.acl("SETUSER", "bob", "resetkeys");
  await tab.page.waitForFunction(() => !document.body.textContent.includes("bob:job"));
  await tab.close(NO_ANSWER);
}

async function overHttps() {
  const tlsPort = await freePort();
  const node = await Node.start(({ dir }) => {
    const options = ["-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2", "-subj", "/CN=localhost"];
    execFileSync("openssl", ["req", ...options, "-keyout", "key.pem", "-out", "cert.pem"], { cwd: dir, stdio: "pipe" });
    const cert = `${dir}/cert.pem`;
    return { "tls-port": tlsPort, "tls-cert-file": cert, "tls-key-file": `${dir}/key.pem`, "tls-ca-cert-file": cert, "admin-tls-only": "yes" };
  });
  await node.client.call("LOCK.ACQUIRE", "job", "worker", TTL_MS);
  const plain = await node.open();
  await plain.shows("body", "use https://");
  assert.equal(await plain.page.locator("input").count(), 0);

  const tab = await node.open("https");
  await tab.signIn(TOKEN);
  await tab.shows("#verdict", "Healthy");
  await tab.button("Break job").click();
  await tab.confirm();
  await tab.shows("#events", "broken: job");
  await tab.close();
}

runTests([withAPasswordAlone, withFewRights, withTheRulesOfTheManual, afterAChangeOfPassword, overHttps]);

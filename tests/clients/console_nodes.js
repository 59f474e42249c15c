// Starts the servers and the browser for a program that tests the console, and runs its tests.
// Each of those programs takes the arguments SERVER_BINARY BROWSER [TEST…].
const { spawn } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const net = require("node:net");
const os = require("node:os");
const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const { Redis } = require("ioredis");
const { Console, launch, newProfile } = require("./console_page.js");

const [binary, browserPath, ...chosen] = process.argv.slice(2);
const TOKEN = "token";
const TIMEOUT_MS = 60_000;
/** Below the ports that the kernel gives to outgoing connections, so that a node gets its own back at a restart. */
const PORTS = { first: 24_000, count: 4000 };
/** Members wait at least this long before they give a leader up. It keeps the leader in place on a busy machine. */
const ELECTION_TIMEOUT_MS = 500;
/** What the browser says about requests to a node that is down. */
const NO_ANSWER = /^Failed to load resource/;

/** @type {Node[]} */
const nodes = [];
let nextPort = process.pid * 40;
/** @type {import("playwright-core").Browser} */
let browser;

/**
 * @param {string} what
 * @param {() => unknown} holds
 */
async function until(what, holds) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!await holds()) {
    if (Date.now() > deadline) throw new Error(`waited in vain until ${what}`);
    await sleep(50);
  }
}

/** @returns {Promise<number>} */
async function freePort() {
  const port = PORTS.first + (nextPort++ % PORTS.count);
  const server = net.createServer().listen(port, "127.0.0.1");
  if (!await once(server, "listening").catch(() => false)) return freePort();
  await once(server.close(), "close");
  return port;
}

/** @typedef {(node: Node) => Record<string, string | number>} Directives */

class Node {
  dir = fs.mkdtempSync(path.join(os.tmpdir(), "holdfast-console-"));

  /**
   * Starts a single server in memory, unless the directives say otherwise.
   * @param {Directives} [directives]
   * @returns {Promise<Node>}
   */
  static async start(directives = () => ({})) {
    const node = new Node();
    nodes.push(node);
    node.port = await freePort();
    node.adminPort = await freePort();
    node.addr = `127.0.0.1:${node.port}`;
    const all = { port: node.port, "admin-port": node.adminPort, "admin-token": TOKEN, dir: node.dir, save: "", ...directives(node) };
    if (all.raft) Object.assign(all, { "raft-port": await freePort(), "raft-secret": "console" });
    node.args = Object.entries(all).flatMap(([name, value]) => [`--${name}`, String(value)]);
    node.password = all.requirepass;
    await node.spawn();
    return node;
  }

  /** Starts the process, and waits until it answers. */
  async spawn() {
    const log = fs.openSync(path.join(this.dir, "log"), "a");
    this.child = spawn(binary, this.args, { stdio: ["ignore", log, log] });
    fs.closeSync(log);
    this.client = new Redis({ port: this.port, host: "127.0.0.1", password: this.password, retryStrategy: () => 50, maxRetriesPerRequest: null });
    // It tries again until the node listens.
    this.client.on("error", () => {});
    await until("the node answers", () => this.client.status === "ready");
  }

  /** @param {NodeJS.Signals} [signal] */
  async stop(signal = "SIGKILL") {
    this.client?.disconnect();
    if (this.child?.kill(signal)) await once(this.child, "exit");
  }

  /** @returns {string} */
  log() {
    return fs.readFileSync(path.join(this.dir, "log"), "utf8");
  }

  /**
   * A field of INFO.
   * @param {string} name
   * @returns {Promise<string | undefined>}
   */
  async info(name) {
    return new RegExp(`^${name}:(.*)\r`, "m").exec(await this.client.info("everything"))?.[1];
  }

  /**
   * Opens its console, without signing in.
   * @param {"http" | "https"} [scheme]
   * @returns {Promise<Console>}
   */
  async open(scheme = "http") {
    return Console.open(await newProfile(browser), `${scheme}://127.0.0.1:${this.adminPort}`);
  }

  /**
   * Opens its console and signs in, by default with the token.
   * @param {string} [secret]
   * @param {string} [user]
   * @returns {Promise<Console>}
   */
  async signIn(secret = TOKEN, user = "") {
    const tab = await this.open();
    await tab.signIn(secret, user);
    return tab;
  }
}

/**
 * Starts a cluster of three, whose ids are their places from 1. The first leads.
 * @param {Directives} [directives]
 * @returns {Promise<Node[]>}
 */
async function startCluster(directives = () => ({})) {
  const start = () => Node.start((node) => ({ raft: "yes", "raft-election-timeout": ELECTION_TIMEOUT_MS, ...directives(node) }));
  const members = await Promise.all([start(), start(), start()]);
  await members[0].client.call("RAFT.CLUSTER", "INIT");
  for (const member of members.slice(1)) await member.client.call("RAFT.CLUSTER", "JOIN", members[0].addr);
  return members;
}

async function removeNodes() {
  for (const node of nodes.splice(0)) {
    await node.stop();
    fs.rmSync(node.dir, { recursive: true, force: true });
  }
}

/**
 * Runs the tests one after another, or those that the arguments name, and exits.
 * @param {(() => Promise<void>)[]} tests
 */
async function runTests(tests) {
  // The time limit of scripts/clients must not leave a suspended server behind.
  process.on("exit", () => nodes.forEach((node) => node.child?.kill("SIGKILL")));
  process.on("SIGTERM", () => process.exit(1));
  browser = await launch(browserPath);
  for (const test of tests.filter(({ name }) => !chosen.length || chosen.includes(name))) {
    const began = Date.now();
    try {
      await test();
      console.log(`console: ${test.name} passed in ${((Date.now() - began) / 1000).toFixed(1)} s`);
    } catch (error) {
      console.error(`console: ${test.name} FAILED:`, error);
      for (const node of nodes) console.error(node.log().split("\n").slice(-10).join("\n"));
      process.exitCode = 1;
    }
    for (const context of browser.contexts()) await context.close();
    await removeNodes();
  }
  await browser.close();
  process.exit();
}

module.exports = { ELECTION_TIMEOUT_MS, NO_ANSWER, Node, TOKEN, freePort, runTests, startCluster, until };

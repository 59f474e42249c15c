'use strict';
// Gives the settings of a client of node-redis the form that those of ioredis have.

const { setTimeout: sleep } = require('node:timers/promises');

/**
 * @typedef {Record<string, any>} Options
 * @typedef {{ username?: string, password?: string }} Credentials
 */

/** These options of its socket decide neither where it leads nor whom it trusts. */
const TUNING = [
  'connectTimeout', 'family', 'keepAlive', 'keepAliveInitialDelay', 'noDelay', 'reconnectStrategy', 'socketTimeout',
];
/** A client that is blocked, or whose server is down, must not stop the first lock. */
const DATABASE_TIMEOUT_MS = 1000;

/** @type {WeakMap<object, number>} */
const selected = new WeakMap();

/**
 * Its clusters, Sentinels and pools do not show their options, and so do not count.
 * @param {any} client
 */
function isNodeRedis(client) {
  return typeof client?.withTypeMapping === 'function' && typeof client.options === 'object';
}

/**
 * Records the database of each client in `selected`. A client does not show its `select`, so its server is asked.
 * @param {any[]} nodes
 */
async function askDatabases(nodes) {
  const asked = nodes.filter((node) => isNodeRedis(node) && node.isOpen).map(async (client) => {
    selected.set(client, (await client.clientInfo()).db);
  });
  await Promise.race([Promise.allSettled(asked), sleep(DATABASE_TIMEOUT_MS, undefined, { ref: false })]);
}

/**
 * @param {Options} provider
 * @returns {Promise<Credentials>}
 */
async function ask(provider) {
  if (provider.type !== 'streaming-credentials-provider') return provider.credentials();
  const [credentials, subscription] = await provider.subscribe({ onNext() {}, onError() {} });
  subscription.dispose();
  return credentials;
}

/**
 * The client has already parsed its `url` into these options, and made a provider of its password.
 * @param {Options} options
 * @returns {Options}
 */
function asIoredis({ socket = {}, url, username, password, database, keyPrefix, credentialsProvider }) {
  // The provider of a URL's password replaces any other, and would need JavaScript's thread for nothing.
  const provider = credentialsProvider && (() => ask(credentialsProvider));
  const login = password && /\/\/[^/]*:[^/]+@/.test(url ?? '') ? { username, password } : { provider };
  const { host, port, path, tls, ...others } = socket;
  const trust = Object.fromEntries(Object.entries(others).filter(([name]) => !TUNING.includes(name)));
  return {
    host,
    port,
    path,
    db: database,
    keyPrefix: keyPrefix?.toString(),
    tls: tls === true && trust,
    ...login,
  };
}

module.exports = { asIoredis, askDatabases, isNodeRedis, selected };

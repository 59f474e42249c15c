'use strict';
// Gives the settings of a client of node-redis the form that those of ioredis have.

/**
 * @typedef {Record<string, any>} Options
 * @typedef {{ username?: string, password?: string }} Credentials
 */

/** These options of its socket decide neither where it leads nor whom it trusts. */
const TUNING = [
  'connectTimeout', 'family', 'keepAlive', 'keepAliveInitialDelay', 'noDelay', 'reconnectStrategy', 'socketTimeout',
];

/**
 * Its clusters, Sentinels and pools do not show their options, and so do not count.
 * @param {any} client
 */
function isNodeRedis(client) {
  return typeof client?.withTypeMapping === 'function' && typeof client.options === 'object';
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
function asIoredis({ socket = {}, database, keyPrefix, credentialsProvider }) {
  const { host, port, path, tls, ...others } = socket;
  const trust = Object.fromEntries(Object.entries(others).filter(([name]) => !TUNING.includes(name)));
  return {
    host,
    port,
    path,
    db: database,
    keyPrefix: keyPrefix?.toString(),
    tls: tls === true && trust,
    provider: credentialsProvider && (() => ask(credentialsProvider)),
  };
}

module.exports = { asIoredis, isNodeRedis };

'use strict';
// Finds out which server a client of ioredis or node-redis talks to, and how.
//
// Invariant: the result names the same server with the same credentials, or there is an error. A
// lock on any other server would exclude nobody.

const { resolve } = require('node:path');
const { getCACertificates } = require('node:tls');

const { ConfigurationError } = require('./errors.js');
const { asIoredis, isNodeRedis, selected } = require('./node-redis.js');

/**
 * @typedef {Record<string, any>} Options
 * @typedef {{ ca?: string, cert?: string, key?: string, verify?: boolean, authorities?: string }} Tls
 * @typedef {import('./callbacks.js').Provider} Provider
 * @typedef {{ url: string, tls?: Tls, keyPrefix: string, provider?: Provider }} Node
 */

/** Options of TLS that have a counterpart here. */
const TLS_OPTIONS = ['ca', 'cert', 'key', 'rejectUnauthorized', 'servername'];

/** @param {string} what */
function refusal(what) {
  return new ConfigurationError(`${what}: name the server by a URL such as redis://host:6379 instead`);
}

/**
 * @param {Options | boolean | undefined} given
 * @param {string | undefined} host
 * @returns {Tls | undefined}
 */
function tlsOf(given, host) {
  if (!given) return undefined;
  const options = given === true ? {} : given;
  const unknown = Object.keys(options).find((name) => (
    options[name] !== undefined && !TLS_OPTIONS.includes(name)
  ));
  if (unknown) throw refusal(`the option tls.${unknown} is not supported`);
  if (options.servername && options.servername !== host) {
    throw refusal('a tls.servername other than the host is not supported');
  }
  const [ca, cert, key] = ['ca', 'cert', 'key'].map((name) => (
    options[name] ? [options[name]].flat().join('\n') : undefined
  ));
  return { ca, cert, key, verify: options.rejectUnauthorized !== false };
}

/**
 * @param {Options} options
 * @param {number} defaultPort
 */
function placeOf({ host, port }, defaultPort) {
  const name = host || 'localhost';
  return `${name.includes(':') ? `[${name}]` : name}:${port ?? defaultPort}`;
}

/** @param {Record<string, string | null | undefined>} values */
function parameters(values) {
  return Object.entries(values).map(([name, value]) => (
    value ? `&${name}=${encodeURIComponent(value)}` : ''
  )).join('');
}

/**
 * @param {Options} options
 * @param {string} query
 * @returns {Omit<Node, 'keyPrefix'>}
 */
function masterOf(options, query) {
  if (options.role === 'slave') throw refusal('a replica cannot grant locks');
  if (options.natMap) throw refusal('the option natMap is not supported');
  if (/[/?#]/.test(options.name)) throw refusal('a master with /, ? or # in its name is not supported');
  const tls = tlsOf(options.enableTLSForSentinelMode && options.tls, undefined);
  if (JSON.stringify(tls) !== JSON.stringify(tlsOf(options.sentinelTLS, undefined))) {
    throw refusal('the Sentinels must have the same settings for TLS as their master');
  }
  /** @type {Options[]} */
  const sentinels = options.sentinels;
  const places = sentinels.map((sentinel) => placeOf(sentinel, 26379));
  const login = parameters({
    sentinel_user: options.sentinelUsername, sentinel_pass: options.sentinelPassword,
  });
  const scheme = tls ? 'rediss' : 'redis';
  return { url: `${scheme}+sentinel://${places}/${options.name ?? ''}?${query}${login}`, tls };
}

/**
 * Whether a client is known to have left the database that it was created for.
 * @param {any} client
 */
function hasSelected(client) {
  const [current, configured] = isNodeRedis(client)
    ? [selected.get(client), client.options.database]
    : [client.condition?.select, client.options?.db];
  return Number(current ?? configured ?? 0) !== Number(configured ?? 0);
}

/**
 * @param {any} client
 * @returns {Node}
 */
function nodeOf(client) {
  if (typeof client === 'string') return { url: client, keyPrefix: '' };
  if (isNodeRedis(client)) {
    const options = asIoredis(client.options);
    return { ...nodeWith(options), provider: options.provider };
  }
  if (client?.isCluster) throw refusal('a Cluster of ioredis is not supported');
  // Clients of other packages and mocks have `options` too, but no connector.
  if (!client?.connector || !client.options) throw refusal('a node is a URL or a client of one server, of ioredis or node-redis');
  return nodeWith(client.options);
}

/**
 * @param {Options} options
 * @returns {Node}
 */
function nodeWith(options) {
  if (options.Connector) throw refusal('the option Connector is not supported');
  const keyPrefix = options.keyPrefix ?? '';
  // A user without a password logs in with an empty one.
  const login = `pass=${encodeURIComponent(options.password ?? '')}${parameters({ user: options.username })}`;
  const query = `db=${options.db ?? 0}&${login}`;
  if (options.sentinels) return { ...masterOf(options, query), keyPrefix };
  const tls = tlsOf(options.tls, options.host);
  if (options.path) {
    if (tls) throw refusal('TLS over a Unix socket is not supported');
    const path = resolve(options.path).split('/').map(encodeURIComponent).join('/');
    return { url: `unix://${path}?${query}`, keyPrefix };
  }
  return { url: `${tls ? 'rediss' : 'redis'}://${placeOf(options, 6379)}?${query}`, tls, keyPrefix };
}

/**
 * The URLs of the nodes, and the settings that they share.
 * @param {unknown[]} clients URLs, or clients of ioredis or node-redis.
 * @returns {{ urls: string[], providers: (Provider | undefined)[], tls?: Tls, keyPrefix: string }}
 */
function resolveNodes(clients) {
  const nodes = clients.map(nodeOf).filter(({ url }) => url.trim() !== '');
  const encrypted = nodes.filter(({ url }) => /^(redis|valkey)s/.test(url.trim()));
  if (new Set(encrypted.map(({ tls }) => JSON.stringify(tls ?? { verify: true }))).size > 1) {
    throw new ConfigurationError('all nodes must have the same settings for TLS');
  }
  if (new Set(nodes.map(({ keyPrefix }) => keyPrefix)).size > 1) {
    throw new ConfigurationError('all nodes must have the same keyPrefix');
  }
  const urls = nodes.map(({ url }) => url);
  const providers = nodes.map(({ provider }) => provider);
  const tls = { ...encrypted[0]?.tls };
  // These include NODE_EXTRA_CA_CERTS. They would turn TLS on for every node, and clash with a URL's own settings.
  if (tls.cert || (nodes.length > 0 && encrypted.length === nodes.length && !urls.some((url) => /[?&]ssl_(ca|cert|key)/.test(url)))) {
    tls.authorities = getCACertificates().join('\n');
  }
  return { urls, providers, tls, keyPrefix: nodes[0]?.keyPrefix ?? '' };
}

module.exports = { hasSelected, resolveNodes };

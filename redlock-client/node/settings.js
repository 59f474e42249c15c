'use strict';
// Refuses settings that would have no effect. A misspelt one would silently give a weaker lock.

const { ConfigurationError } = require('./errors.js');

/** Those of npm's redlock, whose programs pass them to every call. */
const OF_NPM = ['retryCount', 'retryDelay', 'retryJitter', 'driftFactor', 'automaticExtensionThreshold'];
const OF_ACQUIRE = [...OF_NPM, 'signal', 'shared', 'limit', 'permits', 'value', 'fenced', 'atLeast'];
const OF_USING = [...OF_ACQUIRE, 'reentrant'];
const OF_CLIENT = [
  ...OF_USING, 'cluster', 'classic', 'bestEffort', 'nodeTimeout', 'keyPrefix', 'ca', 'credentials', 'onEvent', 'inMemory',
];
const FUNCTIONS = ['credentials', 'onEvent'];

const KNOWN = {
  'the constructor': OF_CLIENT, using: OF_USING, acquire: OF_ACQUIRE, extend: OF_NPM, release: OF_NPM,
};

/**
 * Returns the settings that have a value. The others would replace their defaults.
 * @param {unknown} settings
 * @param {keyof typeof KNOWN} place
 * @returns {Record<string, unknown>}
 */
function checkSettings(settings, place) {
  if (typeof (settings ?? {}) !== 'object') throw new ConfigurationError(`the settings of ${place} must be an object`);
  const given = Object.entries(settings ?? {}).filter(([, value]) => value !== undefined && value !== null);
  const [notCallable] = given.find(([name, value]) => FUNCTIONS.includes(name) && typeof value !== 'function') ?? [];
  if (notCallable) throw new ConfigurationError(`${notCallable} must be a function`);
  const [wrong] = given.find(([name]) => !KNOWN[place].includes(name)) ?? [];
  if (wrong === undefined) return Object.fromEntries(given);
  const [right] = Object.entries(KNOWN).reverse().find(([, names]) => names.includes(wrong)) ?? [];
  const remedy = right ? `give it to ${right}` : `use ${KNOWN[place].join(', ')}`;
  throw new ConfigurationError(`${wrong} is no setting of ${place}: ${remedy}`);
}

module.exports = { checkSettings };

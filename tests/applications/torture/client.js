'use strict';
// A connection of ioredis that reports what it sees.

const Redis = require('ioredis');
const { CROWDED_TIMEOUT_MS, TIMEOUT_MS, hostOf, isCrowded, nodeOf, report, targetOf } = require('./reports');

const RECONNECT_MS = 1500;

// The route is `proxy`, or the number of a node.
function connect(route, options) {
  const redis = new Redis({
    host: hostOf(route),
    password: process.env.PASSWORD,
    tls: {},
    socketTimeout: TIMEOUT_MS,
    maxRetriesPerRequest: null,
    // With the default of up to 5 s, few clients would be back in time for the next fault.
    retryStrategy: (attempts) => Math.min(attempts * 200, RECONNECT_MS) * (0.5 + Math.random()),
    maxLoadingRetryTime: RECONNECT_MS,
    ...options,
  }).on('error', () => {});
  const { socketTimeout } = redis.options;
  Object.defineProperty(redis.options, 'socketTimeout', { get: () => (isCrowded() ? CROWDED_TIMEOUT_MS : socketTimeout) });
  return redis;
}

class Client {
  constructor(role, route, options) {
    this.name = `${role}@${route}`;
    this.isOpen = false;
    this.redis = connect(route, options).on('connect', () => this.watch(this.redis.stream)).on('error', (error) => {
      if (!this.isOpen) this.report('unreachable', targetOf(route), error.message);
    });
  }

  watch(stream) {
    const node = nodeOf(stream);
    if (!node) return;
    this.isOpen = true;
    this.report('open', node);
    stream.prependOnceListener('close', () => {
      this.isOpen = false;
      this.report('close', /Socket timeout/.test(stream.errored?.message) ? 'timeout' : 'peer');
    });
  }

  report(...words) {
    report(this.name, ...words);
  }

  // Reports a call and its outcome. Returns its reply, or undefined if it has failed.
  async call(description, send) {
    this.report(description);
    try {
      const reply = await send(this.redis);
      this.report('ok', reply ?? '');
      return reply;
    } catch (error) {
      this.report(error.name === 'ReplyError' ? 'error' : 'unanswered', error.message);
      return undefined;
    }
  }
}

module.exports = { Client, connect };

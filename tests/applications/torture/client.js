'use strict';
// A connection of ioredis that reports what it sees. tests/torture/src/application/history.rs describes the reports.

const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const Redis = require('ioredis');

// As docs/connect.md advises.
const TIMEOUT_MS = 10000;
const RECONNECT_MS = 1500;
const NODES = process.env.NODES.split(',');
const events = fs.openSync(process.env.EVENTS, 'a');

const isStopped = () => fs.existsSync(process.env.STOP);
const pause = (averageMs) => sleep(averageMs * (0.5 + Math.random()));
const choose = (choices) => choices[Math.floor(Math.random() * choices.length)];

// The route is `proxy`, or the number of a node.
function connect(route, options) {
  return new Redis({
    host: route === 'proxy' ? process.env.HOST : NODES[route - 1],
    password: process.env.PASSWORD,
    tls: {},
    socketTimeout: TIMEOUT_MS,
    maxRetriesPerRequest: null,
    // With the default of up to 5 s, few clients would be back in time for the next fault.
    retryStrategy: (attempts) => Math.min(attempts * 200, RECONNECT_MS) * (0.5 + Math.random()),
    maxLoadingRetryTime: RECONNECT_MS,
    ...options,
  }).on('error', () => {});
}

class Client {
  constructor(role, route, options) {
    this.name = `${role}@${route}`;
    this.redis = connect(route, options).on('connect', () => this.watch(this.redis.stream));
  }

  watch(stream) {
    // The certificate names the node, also behind the proxy. There is none if the connection has ended already.
    const name = stream.getPeerCertificate()?.subject?.CN;
    if (!name) return;
    this.report('open', name.match(/(\d+)\./)[1]);
    stream.prependOnceListener('close', () => {
      this.report('close', /Socket timeout/.test(stream.errored?.message) ? 'timeout' : 'peer');
    });
  }

  report(...words) {
    fs.writeSync(events, `${process.hrtime.bigint()} ${this.name} ${words.join(' ').replaceAll('\n', ' ')}\n`);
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

module.exports = { Client, TIMEOUT_MS, choose, connect, isStopped, pause };

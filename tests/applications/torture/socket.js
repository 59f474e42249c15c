'use strict';
// A connection without a library, as scripts and netcat have. It never reconnects or resends.

const { once } = require('node:events');
const fs = require('node:fs');
const tls = require('node:tls');
const { CROWDED_TIMEOUT_MS, hostOf, isCrowded, nodeOf, report, targetOf } = require('./reports');

/** @typedef {string | number | null | Error | Reply[]} Reply */
/** @typedef {(string | number)[]} Command */

// These clients have no timeout of their own. This only ends a connection that the network has forgotten.
const SILENCE_MAX_MS = 30000;
const secureContext = tls.createSecureContext({ ca: fs.readFileSync(process.env.SSL_CERT_FILE) });

/** @type {(commands: Command[]) => string} */
const encode = (commands) => commands.map((words) => (
  `*${words.length}\r\n${words.map((word) => `$${String(word).length}\r\n${word}\r\n`).join('')}`)).join('');

/**
 * Returns the reply that begins at `start` and where it ends, or undefined if a part of it is missing.
 * @type {(text: string, start: number) => [Reply, number] | undefined}
 */
function decode(text, start) {
  const lineEnd = text.indexOf('\r\n', start);
  if (lineEnd < 0) return undefined;
  const line = text.slice(start + 1, lineEnd);
  const number = Number(line);
  let end = lineEnd + 2;
  switch (text[start]) {
    case '+': return [line, end];
    case '-': return [new Error(line), end];
    case ':': return [number, end];
    case '$':
      if (number < 0) return [null, end];
      return end + number + 2 <= text.length ? [text.slice(end, end + number), end + number + 2] : undefined;
    case '*': {
      if (number < 0) return [null, end];
      const elements = [];
      while (elements.length < number) {
        const element = decode(text, end);
        if (!element) return undefined;
        elements.push(element[0]);
        end = element[1];
      }
      return [elements, end];
    }
    default: throw new Error(`no reply begins with ${JSON.stringify(text.slice(start, start + 40))}`);
  }
}

/** @type {(route: import('./reports').Route, options?: tls.ConnectionOptions) => tls.TLSSocket} */
function dial(route, options) {
  const stream = tls.connect({ host: hostOf(route), port: Number(process.env.PORT), secureContext, allowHalfOpen: true, ...options });
  return stream.setNoDelay().setTimeout(SILENCE_MAX_MS).on('timeout', () => {
    if (isCrowded() && stream.timeout < CROWDED_TIMEOUT_MS) stream.setTimeout(CROWDED_TIMEOUT_MS);
    else stream.destroy(new Error('timeout'));
  });
}

class Socket {
  /**
   * Connects and logs in. Reports it and returns undefined if that fails.
   * @type {(role: string, route: import('./reports').Route) => Promise<Socket | undefined>}
   */
  static async open(role, route) {
    const socket = new Socket(`${role}@${route}`, dial(route));
    socket.report('dial');
    await Promise.race([once(socket.stream, 'secureConnect').catch(() => {}), socket.ended]);
    const node = socket.isOpen ? nodeOf(socket.stream) : undefined;
    // A client that closes with unread input sends a reset, so even one that leaves at once waits for this reply.
    socket.send([['AUTH', process.env.PASSWORD]]);
    const reply = await socket.next();
    if (reply === 'OK' && node) {
      socket.report('open', node);
      return socket;
    }
    socket.report('unreachable', node ?? targetOf(route), reply ?? socket.ending);
    socket.stream.destroy();
    return undefined;
  }

  /** @param {string} name @param {tls.TLSSocket} stream */
  constructor(name, stream) {
    this.name = name;
    this.stream = stream;
    /** @type {Reply[]} */
    this.replies = [];
    /** @type {string | undefined} `end` if the other side has closed in order, or else the error. */
    this.ending = undefined;
    this.wake = () => {};
    let unread = '';
    // libuv reports a reset as an orderly end if it finds it together with data, in one turn of its loop.
    let hasJustRead = false;
    stream.on('data', (bytes) => {
      hasJustRead = true;
      setImmediate(() => { hasJustRead = false; });
      unread += bytes.toString('latin1');
      let start = 0;
      for (let found; (found = decode(unread, start)); [, start] = found) this.replies.push(found[0]);
      unread = unread.slice(start);
      this.wake();
    });
    /** @type {Promise<void>} */
    this.ended = new Promise((resolve) => {
      stream.on('end', () => resolve(hasJustRead ? 'end or reset' : 'end'));
      stream.on('error', (error) => resolve(error.message)).on('close', () => resolve('closed'));
    }).then((ending) => {
      this.ending = ending;
      this.wake();
    });
  }

  /** @returns {boolean} */
  get isOpen() {
    return this.ending === undefined;
  }

  /** @param {...unknown} words @returns {void} */
  report(...words) {
    report(this.name, ...words);
  }

  /** Sends commands in one write. @param {Command[]} commands @returns {Promise<boolean>} Whether the kernel has them all. */
  send(commands) {
    return new Promise((resolve) => this.stream.write(encode(commands), (error) => resolve(!error)));
  }

  /** @returns {Promise<Reply | undefined>} The next reply, or undefined if the connection has ended before it. */
  async next() {
    while (this.isOpen && this.replies.length === 0) await new Promise((wake) => { this.wake = wake; });
    return this.replies.shift();
  }

  /** @param {number} count @returns {Promise<Reply[]>} Fewer replies if the connection ends before. */
  async take(count) {
    while (this.isOpen && this.replies.length < count) await new Promise((wake) => { this.wake = wake; });
    return this.replies.splice(0, count);
  }

  /** Closes the sending side. @returns {void} */
  halfClose() {
    this.stream.end();
  }

  /** Closes a connection from which nothing more is expected. @returns {void} */
  close() {
    this.stream.destroy();
    this.report('close own');
  }

  /** Reports that the connection has ended too soon. @returns {void} */
  reportBroken() {
    this.stream.destroy();
    this.report('close', { end: 'early', timeout: 'timeout' }[this.ending] ?? 'peer');
  }
}

module.exports = { Socket, dial, encode };

'use strict';
// The interface of npm's `redlock`, on the Rust crate `redlock-client`.

const { EventEmitter } = require('node:events');

const { resolveNodes } = require('./ioredis.js');
const native = require('./redlock-client.node');

/** The base of all errors of this package. */
class RedlockError extends Error {
  constructor(message, options) {
    super(message, options);
    this.name = this.constructor.name;
  }
}
/** No majority did what was asked. Without a subclass: too few nodes answered in time. */
class ExecutionError extends RedlockError {
  attempts = [];
}
/** Somebody else holds the lock, and the retries are used up. */
class ResourceLockedError extends ExecutionError {}
/** The lock is no longer held. */
class LockLostError extends ExecutionError {}
/** A setting is wrong, or these nodes cannot give such a lock. */
class ConfigurationError extends RedlockError {}

const KINDS = {
  locked: ResourceLockedError,
  lost: LockLostError,
  unavailable: ExecutionError,
  unsupported: ConfigurationError,
  config: ConfigurationError,
};

const DEFAULTS = {
  driftFactor: 0.01, retryCount: 10, retryDelay: 200, retryJitter: 100, automaticExtensionThreshold: 500,
};
/** npm's redlock has no limit, so its programs can have servers that are far away. */
const IOREDIS_NODE_TIMEOUT_MS = 1000;
/** How often a waiting acquisition is asked for a warning. */
const WARNING_INTERVAL_MS = 500;

/** Leaves out settings without a value, which would replace their defaults. */
function defined(settings) {
  return Object.fromEntries(Object.entries(settings ?? {}).filter(([, value]) => value != null));
}

/** Turns an error of the binding into one of the classes above. */
function translated(error) {
  const colon = error.message.indexOf(':');
  const Kind = KINDS[error.message.slice(0, colon)];
  return Kind ? new Kind(error.message.slice(colon + 1)) : error;
}

async function call(promise) {
  try {
    return await promise;
  } catch (error) {
    throw translated(error);
  }
}

class Lock {
  #held;
  #watched;

  attempts = [];

  constructor(redlock, held, resources, watched) {
    // Not enumerable, so that logging a lock does not print the credentials of the nodes.
    Object.defineProperty(this, 'redlock', { value: redlock });
    this.#held = held;
    this.#watched = watched;
    this.resources = resources;
  }

  /** Identifies this acquisition on the nodes. */
  get value() {
    return this.#held.owner;
  }

  /** The fencing token; `null` on Redis, Valkey and with `classic`. */
  get token() {
    return this.#held.token ?? null;
  }

  /** For how many milliseconds the lock is still held; 0 if it is not. */
  get remaining() {
    return this.#held.remaining;
  }

  /** When the lock ends, as `Date.now()` would say it. */
  get expiration() {
    return Date.now() + this.#held.remaining;
  }

  /**
   * Resolves when at most `margin` ms of the lock are left.
   * @param {number} margin
   * @returns {Promise<void>}
   */
  async ending(margin) {
    await call(this.#held.ending(margin));
  }

  async extend(duration) {
    await this.#watched(call(this.#held.extend(duration)));
    return this;
  }

  async release() {
    await this.#watched(call(this.#held.release()));
  }

  async [Symbol.asyncDispose ?? Symbol.for('nodejs.asyncDispose')]() {
    await this.release();
  }
}

class Redlock extends EventEmitter {
  #client;
  #settings;
  /** Whether the constructor was told how often to retry. */
  #hasRetryCount;
  /** The nodes that are clients of ioredis. A program that has any was written for npm's redlock. */
  #ioredis;

  constructor(nodes, settings = {}) {
    super();
    this.#settings = { ...DEFAULTS, ...defined(settings) };
    this.#hasRetryCount = 'retryCount' in defined(settings);
    const given = typeof nodes === 'string' ? [nodes] : [...nodes];
    this.#ioredis = given.filter((node) => typeof node !== 'string');
    // Writable, because a subclass may have such properties. Not enumerable, because logs would
    // show passwords.
    Object.defineProperties(this, {
      clients: { value: new Set(given), writable: true, configurable: true },
      settings: { value: this.#settings, writable: true, configurable: true },
    });
    try {
      const { urls, tls, keyPrefix } = resolveNodes(given);
      const { cluster, classic, ca } = this.#settings;
      const timeout = this.#ioredis.length > 0 && !cluster ? IOREDIS_NODE_TIMEOUT_MS : undefined;
      this.#client = new native.Client(urls, {
        ...tls,
        ...(ca !== undefined && { ca: String(ca), verify: true }),
        cluster,
        classic,
        nodeTimeout: this.#settings.nodeTimeout ?? timeout,
        keyPrefix: keyPrefix + (this.#settings.keyPrefix ?? ''),
      });
    } catch (error) {
      throw translated(error);
    }
  }

  /** Waits for `promise`. A failure is also an event, for programs that log all of them. */
  #watched = async (promise) => {
    try {
      return await promise;
    } catch (error) {
      // Node.js throws an `error` event that nobody listens to.
      if (this.listenerCount('error') > 0) this.emit('error', error);
      // npm's redlock rejects with this name whatever the cause, and its programs test for it.
      if (this.#ioredis.length > 0 && error instanceof ExecutionError) error.name = 'ExecutionError';
      throw error;
    }
  };

  async #acquire(resources, duration, settings, renewed) {
    const { signal, ...others } = { ...this.#settings, ...defined(settings) };
    // A shortest hold brings its own short wait.
    if (others.atLeast > 0 && !this.#hasRetryCount && settings?.retryCount == null) delete others.retryCount;
    signal?.throwIfAborted();
    let acquisition;
    try {
      acquisition = this.#client.lock(resources, duration, others);
    } catch (error) {
      throw translated(error);
    }
    const cancel = () => acquisition.cancel();
    signal?.addEventListener('abort', cancel, { once: true });
    const warn = () => {
      const warning = acquisition.takeWarning();
      if (warning) process.emitWarning(warning, 'RedlockWarning');
    };
    const warnings = setInterval(warn, WARNING_INTERVAL_MS).unref();
    try {
      return await this.#watched(call(acquisition.run(renewed)));
    } catch (error) {
      signal?.throwIfAborted();
      throw error;
    } finally {
      clearInterval(warnings);
      warn();
      signal?.removeEventListener('abort', cancel);
    }
  }

  /** Acquires all resources or none. The lock ends after `duration` ms, unless it is extended. */
  async acquire(resources, duration, settings = {}) {
    const held = await this.#acquire(resources, duration, settings, false);
    return new Lock(this, held, resources, this.#watched);
  }

  /** Does the same as `lock.extend(duration)`. */
  async extend(lock, duration) {
    return lock.extend(duration);
  }

  /** Does the same as `lock.release()`. */
  async release(lock) {
    return lock.release();
  }

  /** Runs `routine(signal, lock)` under a lock that is renewed until it ends. */
  async using(resources, duration, settings, routine) {
    if (typeof settings === 'function') {
      [settings, routine] = [{}, settings];
    }
    const held = await this.#acquire(resources, duration, settings, true);
    const controller = new AbortController();
    // npm's redlock has the reason there.
    Object.defineProperty(controller.signal, 'error', { get: () => controller.signal.reason });
    const lost = () => new LockLostError('the lock was lost: stop touching the resource');
    let done = false;
    const watch = held.lost().then(() => {
      if (!done) controller.abort(lost());
    });
    let released;
    let result;
    try {
      result = await routine(controller.signal, new Lock(this, held, resources, this.#watched));
      // Work that ended too late may have overlapped with that of the next holder.
      controller.signal.throwIfAborted();
    } finally {
      done = true;
      released = await this.#watched(call(held.release())).catch((error) => error);
      await watch;
    }
    // The signal comes too late if nothing was awaited since the loss, or before the next renewal.
    if (released instanceof LockLostError) throw lost();
    // If too few nodes confirm the release, the work is done all the same. The lock ends by itself.
    return result;
  }

  /** Who holds a resource, if a majority of the nodes names the same one; otherwise `null`. */
  async holder(resource) {
    return (await call(this.#client.holder(resource))) ?? null;
  }

  /** Takes a resource away from its holders. Returns whether there were any. */
  async breakLock(resource) {
    return call(this.#client.breakLock(resource));
  }

  /** Closes the connections, once the locks that are still held have ended. Also quits the clients of
   * ioredis that it was given, as npm's redlock does. */
  async quit() {
    this.#client.close();
    await Promise.all(this.#ioredis.map((client) => client.quit()));
  }
}

module.exports = {
  default: Redlock,
  Redlock,
  Lock,
  RedlockError,
  ResourceLockedError,
  ExecutionError,
  LockLostError,
  ConfigurationError,
};
// With this, compilers take `default` for what `import Redlock from` means. Node.js uses index.mjs.
Object.defineProperty(module.exports, '__esModule', { value: true });

'use strict';
// The interface of npm's `redlock`, on the Rust crate `redlock-client`.

const { EventEmitter } = require('node:events');
const { isGeneratorFunction } = require('node:util/types');

const { Callbacks } = require('./callbacks.js');
const {
  RedlockError, ExecutionError, ResourceLockedError, LockLostError, ConfigurationError, translated,
} = require('./errors.js');
const { hasSelected, resolveNodes } = require('./ioredis.js');
const { Scope } = require('./nesting.js');
const { askDatabases, isNodeRedis } = require('./node-redis.js');
const native = require('./redlock-client.node');
const { checkSettings } = require('./settings.js');

const DEFAULTS = {
  driftFactor: 0.01, retryCount: 10, retryDelay: 200, retryJitter: 100, automaticExtensionThreshold: 500,
};
/** npm's redlock has no limit, so its programs can have servers that are far away. */
const IOREDIS_NODE_TIMEOUT_MS = 1000;
/** How often an acquisition that waits or is renewed is asked for a warning. */
const WARNING_INTERVAL_MS = 500;

/** The acquisitions that were given up while they were still held. */
const released = new WeakSet();
/** For each acquisition, a function that gives its `attempts`. Few programs read them. */
const attemptsOf = new WeakMap();
/** For each acquisition, a function that emits its latest warning. */
const passWarningOf = new WeakMap();

/** The binding resolves to its errors, because a rejection could not have their kind. */
async function call(promise) {
  const result = await promise;
  if (Error.isError(result)) throw translated(result);
  return result;
}

/** Like `call`, for what returns at once. */
function now(step) {
  try {
    return step();
  } catch (error) {
    throw translated(error);
  }
}

function lost() {
  return new LockLostError('the lock was lost: stop touching the resource');
}

function warn(text) {
  process.emitWarning(text, 'RedlockWarning');
}

/** The attempts of an acquisition in the form of npm's redlock. `error` has ended it, unless it has succeeded. */
function attempts(acquisition, nodes, error) {
  return acquisition.attempts().map(({ quorum, votes }) => {
    const stats = { membershipSize: votes.length, quorumSize: quorum, votesFor: new Set(), votesAgainst: new Map() };
    votes.forEach((vote, place) => {
      if (vote === true) stats.votesFor.add(nodes[place]);
      // A node whose queue has not reached the caller has not answered.
      else if (vote || error) stats.votesAgainst.set(nodes[place], vote ? translated(vote) : error);
    });
    return Promise.resolve(stats);
  });
}

class Lock {
  #held;
  #watched;

  constructor(redlock, held, resources, watched) {
    // Not enumerable, so that logging a lock does not print the credentials of the nodes.
    Object.defineProperty(this, 'redlock', { value: redlock });
    this.#held = held;
    this.#watched = watched;
    this.resources = resources;
  }

  /** How the nodes have voted in each attempt. */
  get attempts() {
    return attemptsOf.get(this.#held)();
  }

  /** Identifies this acquisition on the nodes. */
  get value() {
    return this.#held.owner;
  }

  /** The fencing token; `null` on Redis, Valkey and with `classic`. Throws once the lock is lost. */
  get token() {
    if (this.#held.remaining === 0 && !released.has(this.#held)) throw lost();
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
    passWarningOf.get(this.#held)();
    return this;
  }

  async release() {
    if (this.#held.remaining > 0) released.add(this.#held);
    try {
      await this.#watched(call(this.#held.release()));
    } catch (error) {
      if (error instanceof LockLostError) throw error;
      // The work is done. The error would look like one of `acquire`, and make callers repeat the work.
      warn(`the release of ${JSON.stringify(this.resources)} is not confirmed, so it may have to expire: ${error.message}`);
    }
  }

  async [Symbol.asyncDispose]() {
    await this.release();
  }
}

class Redlock extends EventEmitter {
  #client;
  #callbacks;
  #settings;
  /** The nodes as they were given, in the places that the binding has for them. */
  #nodes;
  /** The scopes of `using` whose locks have not ended. */
  #scopes = new Set();
  /** Whether the constructor was told how often to retry. */
  #hasRetryCount;
  /** The nodes that are clients of ioredis. A program that has any was written for npm's redlock. */
  #ioredis;
  /** Settles once the first call has looked for a `select`. */
  #firstCall;

  constructor(nodes, settings = {}) {
    super();
    const chosen = checkSettings(settings, 'the constructor');
    this.#settings = { ...DEFAULTS, ...chosen };
    this.#hasRetryCount = 'retryCount' in chosen;
    const given = typeof nodes === 'string' ? [nodes] : [...nodes];
    this.#ioredis = given.filter((node) => typeof node !== 'string' && !isNodeRedis(node));
    this.#nodes = given.filter((node) => typeof node !== 'string' || node.trim() !== '');
    // Writable, because a subclass may have such properties. Not enumerable, because logs would
    // show passwords.
    Object.defineProperties(this, {
      clients: { value: new Set(given), writable: true, configurable: true },
      settings: { value: this.#settings, writable: true, configurable: true },
    });
    if (this.#settings.inMemory) this.#nodes = ['memory'];
    const { urls, tls, keyPrefix, providers: ofClients } = resolveNodes(given);
    const { cluster, classic, bestEffort, ca, credentials, onEvent, inMemory } = this.#settings;
    const providers = ofClients.map((provider) => credentials ?? provider);
    const timeout = this.#ioredis.length > 0 && !cluster ? IOREDIS_NODE_TIMEOUT_MS : undefined;
    this.#client = now(() => new native.Client(urls, {
      ...tls,
      ...(ca !== undefined && { ca: String(ca), verify: true }),
      cluster,
      classic,
      bestEffort,
      inMemory,
      reportsEvents: onEvent !== undefined,
      withProvider: [...providers.keys()].filter((place) => providers[place]),
      nodeTimeout: this.#settings.nodeTimeout ?? timeout,
      keyPrefix: keyPrefix + (this.#settings.keyPrefix ?? ''),
    }));
    this.#callbacks = new Callbacks(this.#client, onEvent, providers);
  }

  /**
   * Locks stay in the configured database, whatever a client has selected: processes that followed their
   * clients could disagree. Other libraries do follow, and would not be excluded.
   */
  async #refuseSelect() {
    await (this.#firstCall ??= askDatabases(this.#nodes));
    if (this.#nodes.some(hasSelected)) {
      throw new ConfigurationError('a client has selected another database: '
        + 'give Redlock a client that was created for its database, or a URL');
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
    } finally {
      this.#callbacks.report();
    }
  };

  /** The settings of one call, with those of the client. */
  #settingsFor(settings, place) {
    const chosen = checkSettings(settings, place);
    const all = { ...this.#settings, ...chosen };
    if (all.permits !== undefined && all.limit === undefined) {
      throw new ConfigurationError('permits counts only in a semaphore: give its limit too');
    }
    // A shortest hold brings its own short wait.
    if (all.atLeast > 0 && !this.#hasRetryCount && !('retryCount' in chosen)) delete all.retryCount;
    return all;
  }

  async #acquire(resources, duration, { signal, ...others }, renewed) {
    await this.#refuseSelect();
    const isEndless = others.retryCount < 0 || others.retryCount >= 2 ** 32;
    for (const outer of isEndless && !signal ? Scope.around(this, resources) : []) {
      if (await outer.blocksForEver(others)) {
        throw new ConfigurationError(`the caller already holds ${JSON.stringify(outer.resources)}, and would wait `
          + 'for itself: call using with { reentrant: true }, and with no further resources');
      }
    }
    signal?.throwIfAborted();
    const acquisition = now(() => this.#client.lock(resources, duration, others));
    const cancel = () => acquisition.cancel();
    signal?.addEventListener('abort', cancel, { once: true });
    const passWarning = () => {
      const warning = acquisition.takeWarning();
      if (warning) warn(warning);
    };
    const warnings = setInterval(passWarning, WARNING_INTERVAL_MS).unref();
    const run = async () => {
      try {
        return await call(acquisition.run(renewed));
      } catch (error) {
        // Not enumerable, because logs would show the passwords of the nodes.
        const value = attempts(acquisition, this.#nodes, error);
        throw error instanceof ExecutionError ? Object.defineProperty(error, 'attempts', { value, enumerable: false }) : error;
      }
    };
    try {
      const held = await this.#watched(run());
      attemptsOf.set(held, () => attempts(acquisition, this.#nodes));
      passWarningOf.set(held, passWarning);
      return held;
    } catch (error) {
      signal?.throwIfAborted();
      throw error;
    } finally {
      clearInterval(warnings);
      passWarning();
      signal?.removeEventListener('abort', cancel);
    }
  }

  /** Acquires all resources or none. The lock ends after `duration` ms, unless it is extended. */
  async acquire(resources, duration, settings = {}) {
    const held = await this.#acquire(resources, duration, this.#settingsFor(settings, 'acquire'), false);
    return new Lock(this, held, resources, this.#watched);
  }

  /** Does the same as `lock.extend(duration)`. */
  async extend(lock, duration, settings) {
    checkSettings(settings, 'extend');
    return lock.extend(duration);
  }

  /** Does the same as `lock.release()`. */
  async release(lock, settings) {
    checkSettings(settings, 'release');
    return lock.release();
  }

  /** Runs `routine(signal, lock)` under a lock that is renewed until it ends. */
  async using(resources, duration, settings, routine) {
    if (typeof settings === 'function') {
      [settings, routine] = [{}, settings];
    }
    const wanted = this.#settingsFor(settings, 'using');
    const outer = wanted.reentrant && Scope.around(this, resources).find((one) => one.covers(resources, wanted));
    if (outer && outer.held.remaining === 0) throw lost();
    const scope = outer || await this.#open(resources, duration, wanted);
    const { held, controller: { signal } } = scope;
    const lock = new Lock(this, held, resources, this.#watched);
    let result;
    let isInTime;
    try {
      result = await scope.enter(() => routine(signal, lock));
    } finally {
      // The signal comes too late if nothing was awaited since the loss, or before the next renewal.
      isInTime = scope.leave() ? await lock.release().then(() => true, () => false) : held.remaining > 0;
    }
    // Work that ended too late may have overlapped with that of the next holder.
    if (!isInTime) throw signal.reason ?? lost();
    return result;
  }

  /** Acquires a lock for `using`, and reports its loss. */
  async #open(resources, duration, settings) {
    const held = await this.#acquire(resources, duration, settings, true);
    const scope = new Scope(this, held, resources, settings);
    const { controller } = scope;
    // npm's redlock has the reason there.
    Object.defineProperty(controller.signal, 'error', { get: () => controller.signal.reason });
    this.#scopes.add(scope);
    const warnings = setInterval(passWarningOf.get(held), WARNING_INTERVAL_MS).unref();
    held.lost().then(() => {
      clearInterval(warnings);
      this.#end(scope);
    });
    return scope;
  }

  /** Tells the routines of a scope that its lock has ended. */
  #end(scope) {
    if (!this.#scopes.delete(scope)) return;
    if (!released.has(scope.held)) warn(`the lock on ${JSON.stringify(scope.resources)} was lost: stop touching the resource`);
    if (scope.entries > 0) scope.controller.abort(lost());
  }

  /** The counters of this client, such as `acquired`, `contended` and `lost`. */
  stats() {
    const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
    const counters = now(() => this.#client.stats());
    return Object.fromEntries(counters.map(([name, value]) => [camelCase(name), value]));
  }

  /** Lets a test make a lock busy, take it away, let its time run out, or cut the servers off. Needs `inMemory`. */
  get simulator() {
    const simulator = now(() => this.#client.simulator());
    const noticed = (change) => (argument) => {
      now(() => simulator[change](argument));
      for (const scope of this.#scopes) {
        if (scope.held.remaining === 0) this.#end(scope);
      }
      this.#callbacks.report();
    };
    const changes = ['occupy', 'takeAway', 'advance', 'disconnect', 'reconnect'];
    return Object.fromEntries(changes.map((change) => [change, noticed(change)]));
  }

  /** A decorator that runs each call of a function or method as the routine of `using`. */
  synchronized(resources, duration, settings = {}) {
    checkSettings(settings, 'using');
    const redlock = this;
    return (routine) => {
      if (typeof routine !== 'function' || isGeneratorFunction(routine)) {
        throw new ConfigurationError('synchronized needs a plain or async function');
      }
      return async function synchronized(...args) {
        const names = [typeof resources === 'function' ? resources.apply(this, args) : resources].flat();
        return redlock.using(names, duration, settings, () => routine.apply(this, args));
      };
    };
  }

  /** Who holds a resource, if a majority of the nodes names the same one; otherwise `null`. */
  async holder(resource) {
    await this.#refuseSelect();
    return (await call(this.#client.holder(resource))) ?? null;
  }

  /** Takes a resource away from its holders. Returns whether there were any. */
  async breakLock(resource) {
    await this.#refuseSelect();
    return call(this.#client.breakLock(resource));
  }

  /** Closes the connections, once the locks that are still held have ended. Also quits the clients of
   * ioredis that it was given, as npm's redlock does. */
  async quit() {
    await (this.#firstCall ??= Promise.resolve());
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

'use strict';
// Knows inside which routines of `using` a call runs, so that it can enter their locks again, or is
// told that it cannot.

const { AsyncLocalStorage } = require('node:async_hooks');

/**
 * @typedef {{ shared?: boolean, limit?: number, permits?: number, fenced?: boolean }} Mode
 * @typedef {{ token?: number | null }} Held
 */

/** A routine that has only started a call, and does not await it, gets this long to end. */
const OUTER_END_TIMEOUT_MS = 1000;

/** @type {AsyncLocalStorage<Scope[]>} */
const enclosing = new AsyncLocalStorage();

/** One acquisition of `using`, and the routines that run under it. */
class Scope {
  entries = 0;
  controller = new AbortController();
  /** @type {Set<() => void>} */
  #awaitingEnd = new Set();

  /**
   * @param {object} client
   * @param {Held} held
   * @param {string[]} resources
   * @param {Mode} mode
   */
  constructor(client, held, resources, mode) {
    this.client = client;
    this.held = held;
    this.resources = resources;
    this.mode = mode;
  }

  /**
   * The scopes of `client` around the caller that have one of these resources.
   * @param {object} client
   * @param {string[]} resources
   */
  static around(client, resources) {
    return (enclosing.getStore() ?? []).filter((scope) => (
      scope.client === client && scope.entries > 0 && resources.some((one) => scope.resources.includes(one))
    ));
  }

  /**
   * Runs `routine` as one entry, which lasts until `leave`.
   * @template T
   * @param {() => T} routine
   */
  enter(routine) {
    this.entries += 1;
    // A routine that schedules the next one would otherwise make the list grow for ever.
    const outer = (enclosing.getStore() ?? []).filter((scope) => scope.entries > 0);
    return enclosing.run([...outer, this], routine);
  }

  /** Returns whether this was the last entry, which must release the lock. */
  leave() {
    this.entries -= 1;
    if (this.entries === 0) this.#awaitingEnd.forEach((wake) => wake());
    return this.entries === 0;
  }

  /**
   * Whether its holder already has all that is wanted.
   * @param {string[]} resources
   * @param {Mode} wanted
   */
  covers(resources, wanted) {
    const { shared, limit, permits = 1 } = this.mode;
    const isSame = !shared === !wanted.shared && limit === wanted.limit && permits === (wanted.permits ?? 1);
    return resources.every((one) => this.resources.includes(one))
      && (isSame || (!shared && limit === undefined))
      && (Boolean(this.held.token) || !wanted.fenced);
  }

  /**
   * Resolves to whether a call inside this scope would wait for it for ever.
   * @param {Mode} wanted
   * @returns {Promise<boolean>}
   */
  async blocksForEver(wanted) {
    const { shared, limit, permits = 1 } = this.mode;
    const hasRoom = limit !== undefined && wanted.limit !== undefined && permits + (wanted.permits ?? 1) <= limit;
    if (hasRoom || (shared && wanted.shared) || this.entries === 0) return false;
    return new Promise((resolve) => {
      const timer = setTimeout(() => resolve(true), OUTER_END_TIMEOUT_MS);
      this.#awaitingEnd.add(() => {
        clearTimeout(timer);
        resolve(false);
      });
    });
  }
}

module.exports = { Scope };

'use strict';
// Runs a client's callbacks: the one for events, and the providers of credentials.
//
// The binding never calls JavaScript, so a timer asks it what is due. Only a client with callbacks has one.

/**
 * @typedef {{ username?: string, password?: string }} Credentials
 * @typedef {() => Credentials | Promise<Credentials>} Provider
 * @typedef {object} Mailbox
 * @property {() => object[]} takeEvents
 * @property {() => number[]} nodesWithoutCredentials
 * @property {(node: number, user: string | undefined, password: string) => void} giveCredentials
 * @property {(node: number, why: string) => void} denyCredentials
 */

/** How often the timer asks. A new connection waits that long for its credentials. */
const INTERVAL_MS = 20;
/** A provider that has not answered after this time is asked again. */
const PROVIDER_TIMEOUT_MS = 10000;

class Callbacks {
  #mailbox;
  #onEvent;
  #providers;
  /**
   * When each provider was asked whose answer is still due, by node.
   * @type {Map<number, number>}
   */
  #askedAt = new Map();

  /**
   * @param {Mailbox} mailbox
   * @param {((event: object) => unknown) | undefined} onEvent
   * @param {(Provider | undefined)[]} providers By node.
   */
  constructor(mailbox, onEvent, providers) {
    this.#mailbox = mailbox;
    this.#onEvent = onEvent;
    this.#providers = providers;
    if (onEvent || providers.some(Boolean)) Callbacks.#poll(new WeakRef(this));
  }

  /**
   * The timer keeps neither the process nor the client alive.
   * @param {WeakRef<Callbacks>} client
   */
  static #poll(client) {
    const timer = setInterval(() => {
      const callbacks = client.deref();
      if (!callbacks) {
        clearInterval(timer);
        return;
      }
      callbacks.#mailbox.nodesWithoutCredentials().forEach((node) => callbacks.#giveCredentials(node));
      callbacks.report();
    }, INTERVAL_MS).unref();
  }

  /** Passes on the events up to now, in their order. */
  report() {
    if (!this.#onEvent) return;
    for (const event of this.#mailbox.takeEvents()) {
      try {
        this.#onEvent(event);
      } catch (error) {
        process.emitWarning(`onEvent has failed: ${error}`, 'RedlockWarning');
      }
    }
  }

  /** @param {number} node */
  async #giveCredentials(node) {
    if (performance.now() - (this.#askedAt.get(node) ?? -Infinity) < PROVIDER_TIMEOUT_MS) return;
    this.#askedAt.set(node, performance.now());
    try {
      const { username, password } = await /** @type {Provider} */ (this.#providers[node])();
      this.#mailbox.giveCredentials(node, username || undefined, password ?? '');
    } catch (error) {
      this.#mailbox.denyCredentials(node, String(error));
    } finally {
      this.#askedAt.delete(node);
    }
  }
}

module.exports = { Callbacks };

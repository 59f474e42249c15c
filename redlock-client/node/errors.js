'use strict';
// The errors of this package.

/** The base of all errors of this package. */
class RedlockError extends Error {
  /**
   * @param {string} message
   * @param {ErrorOptions} [options]
   */
  constructor(message, options) {
    super(message, options);
    this.name = this.constructor.name;
  }
}
/** No majority did what was asked. Without a subclass: too few nodes answered in time. */
class ExecutionError extends RedlockError {
  /** @type {Promise<object>[]} */
  attempts = [];
}
/** Somebody else holds the lock, and the retries are used up. */
class ResourceLockedError extends ExecutionError {}
/** The lock is no longer held. */
class LockLostError extends ExecutionError {}
/** A setting is wrong, or these nodes cannot give such a lock. */
class ConfigurationError extends RedlockError {}

/** @type {Record<string, typeof RedlockError>} */
const KINDS = {
  locked: ResourceLockedError,
  lost: LockLostError,
  unavailable: ExecutionError,
  unsupported: ConfigurationError,
  config: ConfigurationError,
};

/**
 * Turns an error of the binding, whose `code` is its kind, into one of the classes above.
 * @param {Error & { code?: string }} error
 */
function translated(error) {
  const Kind = KINDS[error.code ?? ''];
  return Kind ? new Kind(error.message) : error;
}

module.exports = { RedlockError, ExecutionError, ResourceLockedError, LockLostError, ConfigurationError, translated };

import { EventEmitter } from 'node:events';

/** The base of all errors of this package. */
export class RedlockError extends Error {}
/** No majority did what was asked. Without a subclass: too few nodes answered in time. */
export class ExecutionError extends RedlockError {
  /** The latest 100 attempts of an acquisition that has failed. Empty if the call has only waited behind
   * others of this client, and for other operations. */
  readonly attempts: ReadonlyArray<Promise<ExecutionStats>>;
}
/** Somebody else holds the lock, and the retries are used up. */
export class ResourceLockedError extends ExecutionError {
  // Without it, the compiler takes every `ExecutionError` for one of these.
  private readonly locked;
}
/** The lock is no longer held. */
export class LockLostError extends ExecutionError {}
/** A setting is wrong, or these nodes cannot give such a lock. */
export class ConfigurationError extends RedlockError {}

/** A client of ioredis. Its address, credentials, `keyPrefix` and settings for TLS are used, not its
 * connection. */
export interface IORedisClient {
  readonly options: object;
  quit(): Promise<unknown>;
}

/** A client of node-redis, from `createClient`. Its address, credentials or their provider, `keyPrefix`
 * and settings for TLS are used, not its connection. */
export interface NodeRedisClient {
  readonly options?: object;
  withTypeMapping(mapping: never): unknown;
}

/** A URL such as `redis://host:6379`, or a client. */
export type Node = string | IORedisClient | NodeRedisClient;

/** How the nodes have voted in one attempt. A cluster is one node, under the first of its names. A node
 * whose answer was not needed may be missing. */
export interface ExecutionStats {
  readonly membershipSize: number;
  readonly quorumSize: number;
  readonly votesFor: Set<Node>;
  readonly votesAgainst: Map<Node, Error>;
}

/** The settings of npm's `redlock`. */
export interface RetrySettings {
  /** How often to try again; -1 and `Infinity` have no limit. On Holdfast the client waits in a queue
   * for as long as all retries would take. Default: 10. */
  retryCount?: number;
  /** Mean delay between two attempts, in ms. Default: 200. */
  retryDelay?: number;
  /** Has no effect; for programs written for `redlock`. Delays always vary by up to half. */
  retryJitter?: number;
  /** Has no effect; for programs written for `redlock`. The factor is 0.01. */
  driftFactor?: number;
  /** Has no effect; for programs written for `redlock`. `using` extends the lock whenever a third of
   * its duration has passed. */
  automaticExtensionThreshold?: number;
}

/** A call refuses a setting that it does not know with `ConfigurationError`. */
export interface LockSettings extends RetrySettings {
  /** Ends the wait for the lock. */
  signal?: AbortSignal;
  /** Readers hold the lock together, and exclude writers. Needs Holdfast servers. */
  shared?: boolean;
  /** Makes the lock a semaphore with so many permits. All users must name the same limit. */
  limit?: number;
  /** How many permits to take. Default: 1. */
  permits?: number;
  /** What `holder` and contention errors tell others about this owner. Default: `host:pid`. */
  value?: string;
  /** Acquire the lock only with a fencing token. */
  fenced?: boolean;
  /** A lock that is released early stays taken until so many ms after its grant, and then expires.
   * `release` does not wait for that. Without a `retryCount`, the others give up after a quarter of
   * that time, and after 1 s at most. */
  atLeast?: number;
}

export interface UsingSettings extends LockSettings {
  /** A call inside a routine that holds the resources through this client enters that lock, with the
   * same token. The last one to leave releases it. Such calls do not exclude one another. */
  reentrant?: boolean;
}

export interface Settings extends UsingSettings {
  /** The nodes are members of one Raft cluster, not independent servers. A single URL may also be
   * that of a single server. */
  cluster?: boolean;
  /** Locks on Holdfast are keys of `SET NX PX`, as on Redis, and have no token. Choose it while other
   * libraries lock the same names. */
  classic?: boolean;
  /** Accepts locks that the nodes can drop while they are held, as behind Sentinels or by eviction. */
  bestEffort?: boolean;
  /** How long to wait for the answer of one node, in ms. Default: a tenth of the duration, from 50 to
   * 500, or four measured round trips if that is longer; 1000 with clients of ioredis; 2000 for a cluster. */
  nodeTimeout?: number;
  /** Comes before the name of every resource. */
  keyPrefix?: string;
  /** The certificates to trust instead of those of the system, as PEM text. It turns TLS on for all nodes. */
  ca?: string;
  /** Asked for each new connection, so that credentials can rotate. If it fails or is slow, its last answer is tried. */
  credentials?: () => Credentials | Promise<Credentials>;
  /** Told how each wait and each held lock has ended. */
  onEvent?: (event: LockEvent) => void;
  /** Keeps the locks in this client, for tests; see `Redlock.simulator`. Give it no nodes. */
  inMemory?: boolean;
}

export interface Credentials {
  username?: string;
  password?: string;
}

export interface LockEvent {
  /** Each wait ends with one of the first three, and each acquired lock with one of the last two. */
  kind: 'acquired' | 'failed' | 'cancelled' | 'released' | 'lost';
  /** The resource without the `keyPrefix`. Commas separate several. */
  name: string;
  /** For how many ms the caller waited. */
  wait: number;
  /** For how many ms it held the lock, if that has ended; otherwise 0. */
  hold: number;
  /** Why the wait has failed. */
  error?: string;
}

/** The counters of a client. `Stats` of the Rust crate describes them. */
export type Stats = Record<
  | 'attempts' | 'acquired' | 'contended' | 'unreachable' | 'tooSlow' | 'quarantined' | 'queued' | 'split'
  | 'cancelled' | 'extended' | 'extendFailed' | 'toppedUp' | 'lost' | 'released' | 'connected'
  | 'connectFailed' | 'disconnected',
  number
>;

/** What a test can do to locks in memory. Holders notice each change before the call returns. */
export interface Simulator {
  /** Gives the lock to another owner, until `takeAway`. Waits with a limit then fail at once. */
  occupy(resource: string): void;
  /** Frees the lock. Its holders have lost it. */
  takeAway(resource: string): void;
  /** Lets `duration` ms pass, as in a pause of the process: every lock has that much less left, or is lost. */
  advance(duration: number): void;
  /** Begins an outage of the servers: every request fails, so no lock is renewed. */
  disconnect(): void;
  /** Ends the outage. The servers have kept the locks that have not expired. */
  reconnect(): void;
}

export interface Holder {
  /** Identifies the acquisition. */
  owner: string;
  /** The fencing token, if the nodes give one. */
  token?: number | null;
  /** What the holder said about itself, by default `host:pid`. */
  value: string;
  /** Since when it holds the lock, like `Date.now()`. Redis and Valkey do not know it, and Holdfast not
   * of several resources that were locked together. */
  since?: number | null;
  /** For how many ms it holds the lock without another renewal. Only Holdfast tells it. */
  remaining?: number | null;
  /** How many clients wait in the queues of the nodes. Redis and Valkey have none. */
  waiters: number;
}

/** An acquired lock. */
export class Lock {
  private constructor();
  readonly redlock: Redlock;
  /** The latest 100 attempts. The last one has got the lock. */
  readonly attempts: ReadonlyArray<Promise<ExecutionStats>>;
  readonly resources: string[];
  /** Identifies this acquisition on the nodes. */
  readonly value: string;
  /** The fencing token, to be sent with every read and write; `null` on Redis, Valkey and with `classic`.
   * Reading it throws `LockLostError` once the lock is lost. */
  readonly token: number | null;
  /** For how many milliseconds the lock is still held; 0 if it is not. */
  readonly remaining: number;
  /** When the lock ends, as `Date.now()` would say it. */
  readonly expiration: number;
  /** Resolves when at most `margin` ms of the lock are left, so that work can stop under it; also when
   * it is released or lost. In `using`, choose a duration of at least three times the margin. Like a
   * timer, it keeps the process alive until then. */
  ending(margin: number): Promise<void>;
  /** Makes the lock last at least `duration` ms from now. */
  extend(duration: number): Promise<Lock>;
  /** Rejects with `LockLostError` if the lock had been lost. If too few nodes answer, it emits a
   * `RedlockWarning` and resolves. The release is then repeated in the background. */
  release(): Promise<void>;
  /** Releases the lock at the end of a block with `await using`. */
  [Symbol.asyncDispose](): Promise<void>;
}

/** An `AbortSignal` that also has its reason as `error`, as in npm's `redlock`. */
export type RedlockAbortSignal = AbortSignal & { readonly error?: Error };

/** Emits `error` for each lock that could not be acquired, extended or released. This includes errors
 * that also reject a promise, and releases that too few nodes confirmed. */
export class Redlock extends EventEmitter {
  /** Every client must name the same nodes. */
  constructor(nodes: Iterable<Node>, settings?: Settings);
  /** The nodes, as they were given. */
  readonly clients: Set<Node>;
  /** The settings, with their defaults. */
  readonly settings: Readonly<Settings>;
  /** Reading it throws `ConfigurationError` unless the client is `inMemory`. */
  readonly simulator: Simulator;
  /** The counters since this client was made. */
  stats(): Stats;
  /** Acquires all resources or none. The lock ends after `duration` ms, unless it is extended. */
  acquire(resources: string[], duration: number, settings?: LockSettings): Promise<Lock>;
  /** Does the same as `lock.extend(duration)`. */
  extend(lock: Lock, duration: number, settings?: RetrySettings): Promise<Lock>;
  /** Does the same as `lock.release()`. */
  release(lock: Lock, settings?: RetrySettings): Promise<void>;
  /** Runs `routine` under a lock that is renewed until it ends. `signal` is aborted if it is lost, and
   * then the promise rejects with `LockLostError`, even if `routine` has ended. */
  using<T>(
    resources: string[],
    duration: number,
    routine: (signal: RedlockAbortSignal, lock: Lock) => Promise<T>,
  ): Promise<T>;
  using<T>(
    resources: string[],
    duration: number,
    settings: UsingSettings,
    routine: (signal: RedlockAbortSignal, lock: Lock) => Promise<T>,
  ): Promise<T>;
  /** A decorator that runs each call of a plain or async function, or of a method, as the routine of
   * `using`. `resources` can be a function of the call's arguments. */
  synchronized<Args extends unknown[] = any[]>(
    resources: string | string[] | ((...args: Args) => string | string[]),
    duration: number,
    settings?: UsingSettings,
  ): <This, Own extends [...Args, ...unknown[]], T>(
    routine: (this: This, ...args: Own) => T,
    context?: unknown,
  ) => (this: This, ...args: Own) => Promise<Awaited<T>>;
  /** Who holds a resource, if a majority of the nodes names the same one; otherwise `null`. */
  holder(resource: string): Promise<Holder | null>;
  /** Takes a resource away from its holders. Returns whether there were any. */
  breakLock(resource: string): Promise<boolean>;
  /** Closes the connections, once the locks still held have ended. Later calls are rejected. Also quits
   * the clients of ioredis that it was given. */
  quit(): Promise<void>;
}

export default Redlock;

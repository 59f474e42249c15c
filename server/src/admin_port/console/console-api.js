// The console's requests to the admin port. Each has a time limit, so that a node that hangs cannot look alive.
// None is a stream, because a browser has only six connections to a server for all its tabs.

/** @import { Access, BreakOutcome, Bytes, Load, LockEvent, Status } from "./types" */
/** @typedef {(Bytes | number)[]} Command */

/** A node that has not told its state within this time counts as silent. */
export const SILENCE_MS = 4000;
/** A little longer than the server waits for commands. */
const COMMAND_TIMEOUT_MS = 35_000;
const STORAGE_KEY = "holdfast-authorization";

/** The server has refused a request or a command, which has therefore changed nothing. */
export class Refusal extends Error {}

/** @returns {string} */
export const storedAuthorization = () => sessionStorage.getItem(STORAGE_KEY) ?? "";

/** @param {string} authorization */
export const storeAuthorization = (authorization) => sessionStorage.setItem(STORAGE_KEY, authorization);

/**
 * @param {string} path
 * @param {{signal: AbortSignal, authorization?: string, body?: unknown}} options
 * @returns {Promise<Response>}
 */
async function request(path, { signal, authorization = storedAuthorization(), body }) {
  const headers = new Headers(authorization ? { Authorization: authorization } : {});
  if (body) headers.set("Content-Type", "application/json");
  const answer = await fetch(path, { method: body ? "POST" : "GET", headers, signal, body: JSON.stringify(body) });
  if (answer.ok) return answer;
  const text = (await answer.text()).trim();
  // After a gateway's error, the commands may have run.
  throw [502, 504].includes(answer.status) ? new Error(text) : new Refusal(text);
}

/**
 * @param {string} path
 * @param {string} [authorization] The stored one by default.
 * @returns {Promise<any>}
 */
const get = async (path, authorization) => (await request(path, { authorization, signal: AbortSignal.timeout(SILENCE_MS) })).json();

/**
 * @param {string} path
 * @param {unknown} body
 * @param {AbortSignal[]} signals Each ends the request, as its time limit does.
 * @returns {Promise<any>}
 */
async function post(path, body, ...signals) {
  const signal = AbortSignal.any([AbortSignal.timeout(COMMAND_TIMEOUT_MS), ...signals]);
  return (await request(path, { body, signal })).json();
}

/**
 * Returns a reply, or throws it if it is an error.
 * @param {any} reply
 * @returns {any}
 */
function checked(reply) {
  if (!reply?.error) return reply;
  throw reply.error.startsWith("UNKNOWN") ? new Error(reply.error) : new Refusal(reply.error);
}

/**
 * What to tell the operator about a failed request. The browser's own texts explain nothing.
 * @param {unknown} error
 * @returns {string}
 */
export function explain(error) {
  const isOfNetwork = error instanceof TypeError || error instanceof DOMException;
  return error instanceof Error && !isOfNetwork ? error.message : "this node does not answer";
}

/**
 * @param {string} [authorization] The stored one by default.
 * @returns {Promise<Access>}
 */
export const readAccess = (authorization) => get("access", authorization);

/** @returns {Promise<Status>} */
export const readStatus = () => get("status");

/** @returns {Promise<LockEvent[]>} */
export const readLockEvents = () => get("lock-events");

/**
 * Takes a second, in which the server measures.
 * @param {AbortSignal} signal
 * @returns {Promise<Load>}
 */
export const readLoad = async (signal) => (await request("load", { signal: AbortSignal.any([AbortSignal.timeout(SILENCE_MS), signal]) })).json();

/**
 * Runs a command, and returns its reply or throws its error.
 * @param {Command} command
 * @returns {Promise<any>}
 */
export const run = async (command) => checked((await post("command", [command]))[0]);

/**
 * Runs reads on one connection, and returns their replies. Throws the first error.
 * @param {Command[]} commands
 * @param {AbortSignal} signal
 * @returns {Promise<any[]>}
 */
export async function read(commands, signal) {
  const replies = await post("command", commands, signal);
  signal.throwIfAborted();
  return replies.map(checked);
}

/**
 * Runs a read in a database. Many users may not run SELECT, which database 0 does not need.
 * @param {number} db
 * @param {Command} command
 * @param {AbortSignal} signal
 * @returns {Promise<any>}
 */
export const readIn = async (db, command, signal) => (await read([...(db ? [["SELECT", db]] : []), command], signal)).at(-1);

/**
 * For each key, the error that breaking its lock would get, or `null`.
 * @param {number} db
 * @param {Bytes[]} keys
 * @param {AbortSignal} signal
 * @returns {Promise<(string | null)[]>}
 */
export const readBreakObstacles = (db, keys, signal) => post("break-obstacles", { db, keys }, signal);

/**
 * Has the server remove what the page has shown of a lock, and nothing else.
 * @param {{db: number, key: Bytes, tokens: number[], delayed_ms: number}} shown
 * @returns {Promise<BreakOutcome>}
 */
export const breakShown = async (shown) => checked(await post("break", shown)).outcome;

/**
 * Waits, but only until the signal or until the tab comes into view: a browser slows the timers of hidden tabs.
 * @param {number} ms
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
export async function pause(ms, signal) {
  if (signal?.aborted) return;
  const listening = new AbortController();
  await new Promise((done) => {
    setTimeout(done, ms);
    signal?.addEventListener("abort", done, { signal: listening.signal });
    document.addEventListener("visibilitychange", () => document.hidden || done(undefined), { signal: listening.signal });
  });
  listening.abort();
}

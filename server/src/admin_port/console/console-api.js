// The console's requests to the admin port. Each has a time limit, so that a node that hangs cannot look alive.

/** @import { Access, BreakOutcome, Bytes, LockEvent, Status } from "./types" */

/** The node sends its status every second. After this long without it, it counts as silent. */
const SILENCE_MS = 4000;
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
 * @param {unknown} body
 * @returns {Promise<any>}
 */
const post = async (path, body) => (await request(path, { body, signal: AbortSignal.timeout(COMMAND_TIMEOUT_MS) })).json();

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
export const readAccess = async (authorization) =>
  (await request("access", { authorization, signal: AbortSignal.timeout(SILENCE_MS) })).json();

/**
 * Runs commands on one connection, and returns their replies. Throws the first error.
 * @param {...(Bytes | number)[]} commands
 * @returns {Promise<any[]>}
 */
export const run = async (...commands) => (await post("command", commands)).map(checked);

/**
 * Runs a read in a database. Many users may not run SELECT, which database 0 does not need.
 * @param {number} db
 * @param {(Bytes | number)[]} command
 * @returns {Promise<any>}
 */
export const readIn = async (db, command) => (await run(...(db ? [["SELECT", db]] : []), command)).at(-1);

/**
 * Has the server remove what the page has shown of a lock, and nothing else.
 * @param {{db: number, key: Bytes, tokens: number[], delayed_ms: number}} shown
 * @returns {Promise<BreakOutcome>}
 */
export const breakShown = async (shown) => checked(await post("break", shown)).outcome;

/**
 * Passes on the server's events until their stream ends. Throws if the node falls silent.
 * @param {{status: (status: Status) => void, locks: (events: LockEvent[]) => void}} listeners
 * @returns {Promise<void>}
 */
export async function follow(listeners) {
  const silence = new AbortController();
  const watch = () => setTimeout(() => silence.abort(), SILENCE_MS);
  let timer = watch();
  let hasStatus = false;
  try {
    const answer = await request("events", { signal: silence.signal });
    const reader = /** @type {ReadableStream} */ (answer.body).pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
      clearTimeout(timer);
      timer = watch();
      const events = (text + piece.value).split("\n\n");
      text = events.pop() ?? "";
      for (const event of events) {
        const [, name, data] = /^event: (\w+)\ndata: (.*)$/s.exec(event) ?? [];
        if (name === "status" || name === "locks") listeners[name](JSON.parse(data));
        hasStatus ||= name === "status";
      }
    }
  } finally {
    clearTimeout(timer);
    silence.abort();
  }
  if (!hasStatus) throw new Error("this node sends no status");
}

/**
 * @param {number} ms
 * @returns {Promise<void>}
 */
export const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

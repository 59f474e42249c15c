// The table of locks, with their queues and leases, and the breaking of a lock.
import { act, confirmed } from "./console-actions.js";
import { breakShown, explain, read, readBreakObstacles, readIn } from "./console-api.js";
import { Rows, byId, inputById, setText, showList } from "./console-elements.js";
import { rowsOfLock } from "./console-lock-rows.js";
import { contains, counted, duration, number, plain, shortened } from "./console-text.js";
import { denial, may } from "./console-user.js";
import { Watch } from "./console-watch.js";

/** @import { Notice } from "./console-actions.js" */
/** @import { BreakOutcome, Bytes, Holder, Lock, Waiter } from "./types" */

/** Rows to begin with, so that the rest of the page stays in reach. */
const ROWS_FIRST = 10;
/** Rows that "Show more" adds. */
const ROWS_STEP = 100;
/** Locks that one LOCK.LIST visits. */
const LIST_COUNT = 1000;
/** Leases to show: as many commands as one request may have. */
const LEASES_MAX = 64;
/** Keys to show of one lease. */
const LEASE_KEYS_MAX = 20;
/** The shortest pause between two readings of all locks. */
const PAUSE_MS = 2000;
/** A name that every keyboard can type. For any other, the operator confirms with the word "break". */
const TYPABLE = /^[ -~]{1,60}$/;

const rows = new Rows(byId("lock-rows"));
/** The locks by their names as shown. @type {Map<string, Lock>} */
let locks = new Map();
/** Whether the queue of a lock is shown, where the operator has chosen that. @type {Map<string, boolean>} */
const queueChoices = new Map();
/** The names of the locks of which the operator wants all holders. @type {Set<string>} */
const withAllHolders = new Set();
let rowsShown = ROWS_FIRST;
/** Whether all locks have been read. Until then, their number is unknown. */
let isComplete = false;
let serverAheadMs = 0;

export const lockWatch = new Watch({ name: "locks", sections: ["locks", "leases-section"], pauseMs: PAUSE_MS, read: readAll, clear });

/** @returns {number} */
const chosenDb = () => Number(inputById("db").value);

/** @param {number} unixMs */
export function noteServerTime(unixMs) {
  serverAheadMs = unixMs - Date.now();
}

// ---- Showing ----

/**
 * @param {string} name
 * @param {Lock} lock
 * @param {(one: Holder | Waiter) => boolean} isSought
 * @returns {HTMLTableRowElement[]}
 */
function lockRows(name, lock, isSought) {
  const hasQueue = queueChoices.get(name) ?? lock.waiters.some(isSought);
  const toggleQueue = () => {
    queueChoices.set(name, !hasQueue);
    showLocks();
  };
  const showAllHolders = () => {
    withAllHolders.add(name);
    showLocks();
  };
  const buttons = [
    { text: "Queue", label: `Queue of ${name}`, press: toggleQueue },
    { text: "Break", label: `Break ${name}`, press: () => breakLock(name, lock), isDangerous: true, isDisabled: !may("DEL") || Boolean(lock.obstacle) },
  ];
  return rowsOfLock(rows, { name, lock, isSought, hasQueue, hasAllHolders: withAllHolders.has(name), buttons, showAllHolders });
}

/**
 * The sum comes from the list and not from the status, so that it agrees with the table.
 * @param {Lock[]} found
 * @returns {string}
 */
function summarize(found) {
  if (!may("LOCK.LIST")) return denial("LOCK.LIST");
  if (!isComplete) return "";
  const waiting = found.reduce((sum, lock) => sum + lock.waiters.length, 0);
  const order = `Longest queue first${found.length > rowsShown ? `; the first ${rowsShown} are shown` : ""}.`;
  return `${counted(found.length, "lock")}, ${number(waiting)} waiting. ${order}`;
}

/**
 * All that the table shows to identify a holder or a waiter.
 * @param {Pick<Holder, "owner" | "data" | "addr" | "name">} one
 * @returns {Bytes[]}
 */
const namesOf = ({ owner, data = "", addr = "", name = "" }) => [owner, data, addr, name];

function showLocks() {
  const wanted = inputById("search").value.trim();
  const hasWanted = contains(wanted);
  /** @type {(one: Holder | Waiter) => boolean} */
  const clientHasWanted = (one) => namesOf(one).some(hasWanted);
  /** @type {(lock: Lock) => boolean} */
  const isFoundByKey = ({ key }) => !wanted || hasWanted(key);
  const found = [...locks].filter(([, lock]) => isFoundByKey(lock) || lock.holders.some(clientHasWanted) || lock.waiters.some(clientHasWanted));
  found.sort(([a, x], [b, y]) => y.waiters.length - x.waiters.length || (a < b ? -1 : 1));
  rows.arrange(found.slice(0, rowsShown).flatMap(([name, lock]) => lockRows(name, lock, isFoundByKey(lock) ? () => false : clientHasWanted)));
  setText(byId("locks-summary"), summarize(found.map(([, lock]) => lock)));
  byId("more").hidden = found.length <= rowsShown;
}

// ---- Breaking ----

/**
 * @param {string} name
 * @param {BreakOutcome} outcome
 * @returns {Notice}
 */
function describeBreak(name, outcome) {
  const texts = {
    broken: `${name} was broken`,
    partly: `The holders that were shown no longer hold ${name}. Later holders, or their delay, remain.`,
    free: `${name} is free by now, so there was nothing to break`,
    taken: `${name} has another holder by now, and was not broken`,
    delayed: `${name} has no holder by now, but is in a new lock-delay, and was not broken`,
  };
  return { level: ["broken", "free"].includes(outcome) ? "good" : "warn", text: texts[outcome] };
}

/**
 * @param {string} name
 * @param {Lock} lock As it was when the operator pressed the button.
 */
async function breakLock(name, { db, key, holders, waiters, delayed = 0, readAt }) {
  const place = db ? `${name} in database ${db}` : name;
  const owners = holders.map(({ owner }) => plain(owner)).join(", ");
  const state = holders.length ? `Held by ${owners}.` : "It has no holder, and is in its lock-delay.";
  const text = `${place}\n\n${state}\n\nThe next client gets the lock although a holder may still work: only its token protects the data.`;
  if (!await confirmed({ title: "Break a lock", text, word: TYPABLE.test(name) ? name : "break" })) return;
  await act(`Breaking ${shortened(name)}`, async () => {
    // Once the delay that was shown is over, any delay is a later holder's.
    const delayed_ms = performance.now() - readAt < delayed ? delayed : 0;
    const outcome = await breakShown({ db, key, tokens: holders.map(({ token }) => token), delayed_ms });
    // With many keys the next reading takes long. A lock with waiters has passed to one of them.
    if (["broken", "free"].includes(outcome) && !waiters.length && db === chosenDb()) locks.delete(name);
    showLocks();
    lockWatch.hurry();
    return describeBreak(shortened(name), outcome);
  });
}

// ---- Reading ----

/**
 * Reads the leases of the locks that were read, with all locks and keys that end with them.
 * @param {number} db
 * @param {AbortSignal} signal
 * @returns {Promise<string[]>}
 */
async function leaseLines(db, signal) {
  if (!may("LEASE.INFO")) return [denial("LEASE.INFO")];
  const all = [...new Set([...locks.values()].flatMap((lock) => lock.holders.flatMap(({ lease }) => lease ?? [])))];
  const ids = all.slice(0, LEASES_MAX);
  /** @type {({pttl: number, keys: [number, Bytes][]} | null)[]} */
  const leases = ids.length ? await read(ids.map((id) => ["LEASE.INFO", id]), signal) : [];
  const lines = leases.map((lease, at) => {
    if (!lease) return `${ids[at]}: ended`;
    const more = lease.keys.length - LEASE_KEYS_MAX;
    const keys = lease.keys.slice(0, LEASE_KEYS_MAX).map(([inDb, key]) => plain(key) + (inDb === db ? "" : ` (database ${inDb})`));
    return `${ids[at]}, ${duration(lease.pttl)} left: ${keys.join(", ")}${more > 0 ? ` and ${number(more)} more` : ""}`;
  });
  if (all.length > ids.length) lines.push(`and ${number(all.length - ids.length)} more`);
  return lines.length ? lines : ["No lock depends on a lease."];
}

/**
 * Why the user cannot break each of these locks. If the server does not tell, it will when one is to be broken.
 * @param {number} db
 * @param {Lock[]} listed
 * @param {AbortSignal} signal
 * @returns {Promise<string[]>}
 */
async function obstaclesTo(db, listed, signal) {
  if (!listed.length || !may("DEL")) return [];
  const errors = await readBreakObstacles(db, listed.map(({ key }) => key), signal).catch(() => []);
  signal.throwIfAborted();
  return errors.map((error) => error?.replace(/^[A-Z]+ /, "") ?? "");
}

/**
 * @param {number} db
 * @param {AbortSignal} signal
 * @param {() => void} noteProgress
 */
async function readLocks(db, signal, noteProgress) {
  const seen = new Map();
  let cursor = "0";
  do {
    const [next, found] = await readIn(db, ["LOCK.LIST", cursor, "COUNT", LIST_COUNT], signal);
    cursor = next;
    const reading = { db, readAt: performance.now(), serverTimeMs: Date.now() + serverAheadMs };
    const obstacles = await obstaclesTo(db, found, signal);
    for (const [at, listed] of found.entries()) {
      const lock = { ...listed, ...reading, obstacle: obstacles[at] ?? "" };
      seen.set(plain(lock.key), lock);
      // Of many locks, each appears as soon as it is found.
      locks.set(plain(lock.key), lock);
    }
    if (cursor === "0") {
      locks = seen;
      isComplete = true;
    }
    showLocks();
    noteProgress();
  } while (cursor !== "0");
}

function clear() {
  locks = new Map();
  isComplete = false;
  queueChoices.clear();
  withAllHolders.clear();
  showLocks();
  showList(byId("leases"), []);
}

/**
 * Reads the locks of the chosen database, and then their leases.
 * @param {AbortSignal} signal
 * @param {() => void} noteProgress
 */
async function readAll(signal, noteProgress) {
  if (!may("LOCK.LIST")) {
    clear();
    showList(byId("leases"), [denial("LOCK.LIST")]);
    return;
  }
  const db = chosenDb();
  await readLocks(db, signal, noteProgress);
  const lines = await leaseLines(db, signal).catch((error) => [`The leases cannot be read: ${explain(error)}`]);
  signal.throwIfAborted();
  showList(byId("leases"), lines);
}

byId("filter").onsubmit = (event) => event.preventDefault();
byId("db").oninput = () => lockWatch.restart();
byId("search").oninput = () => {
  rowsShown = ROWS_FIRST;
  // A queue that was closed must not hide a waiter that is sought.
  for (const [name, isOpen] of queueChoices) if (!isOpen) queueChoices.delete(name);
  showLocks();
};
byId("more").onclick = () => {
  rowsShown += ROWS_STEP;
  showLocks();
};

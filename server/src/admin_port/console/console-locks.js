// The table of locks, with their queues and leases, and the breaking of a lock.
import { act, confirmed } from "./console-actions.js";
import { breakShown, explain, readIn, run, sleep } from "./console-api.js";
import { Rows, byId, children, fillRow, inputById, setText, showList } from "./console-elements.js";
import { duration, number, plain, shortened } from "./console-text.js";
import { denial, may } from "./console-user.js";

/** @import { Notice } from "./console-actions.js" */
/** @import { BreakOutcome, Bytes, Holder, Lock } from "./types" */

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
/** With many locks a reading takes long. The pause is this many times longer, to spare the server. */
const PAUSE_FACTOR = 4;
/** A name that every keyboard can type. For any other, the operator confirms with the word "break". */
const TYPABLE = /^[ -~]{1,60}$/;

const rows = new Rows(byId("lock-rows"));
/** The locks by their names as shown. @type {Map<string, Lock>} */
let locks = new Map();
/** The names of the locks whose queue is shown. @type {Set<string>} */
const opened = new Set();
let rowsShown = ROWS_FIRST;
/** Why the table is not current, if it is not. */
let problem = "Reading the locks…";
let serverAheadMs = 0;
/** Begins the next reading at once. @type {(value?: unknown) => void} */
let endPause = () => {};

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
 * @returns {HTMLTableRowElement}
 */
function lockRow(name, lock) {
  /** @type {(describe: (holder: Holder) => string) => string} */
  const all = (describe) => lock.holders.map(describe).join(", ");
  const mode = lock.mode === "exclusive" ? "" : ` (${lock.mode}${lock.limit ? ` of ${lock.limit}` : ""})`;
  const cells = [
    { label: "Key", text: name + mode },
    { label: "Waiting", text: number(lock.waiters.length) },
    { label: "Owner", text: all(({ owner, data }) => plain(owner) + (data ? ` [${plain(data)}]` : "")) || "nobody: lock-delay" },
    { label: "Client", text: all((holder) => (holder.addr ? `${holder.addr} ${plain(holder.name)}`.trim() : "?")) },
    { label: "Held for", text: all(({ since }) => (since ? duration(Math.max(0, Date.now() + serverAheadMs - since)) : "?")) },
    { label: "Time left", text: duration(lock.remaining) },
    { label: "Token", text: all(({ token }) => String(token)) },
  ];
  const toggleQueue = () => {
    if (!opened.delete(name)) opened.add(name);
    showLocks();
  };
  const row = rows.get(`lock ${name}`);
  const [queueButton] = fillRow(row, cells, [
    { text: "Queue", label: `Queue of ${name}`, press: toggleQueue },
    { text: "Break", label: `Break ${name}`, press: () => breakLock(name, lock), isDangerous: true, isDisabled: !may("DEL") },
  ]);
  queueButton.setAttribute("aria-expanded", String(opened.has(name)));
  return row;
}

/**
 * @param {string} name
 * @param {Lock} lock
 * @returns {HTMLTableRowElement}
 */
function queueRow(name, { waiters }) {
  const row = rows.get(`queue ${name}`);
  row.className = "queue";
  const [cell] = children(row, "td", 1);
  cell.colSpan = 8;
  const [list] = children(cell, "ol", 1);
  list.tabIndex = 0;
  list.setAttribute("aria-label", `Clients that wait for ${name}`);
  const lines = waiters.map(({ owner, client, waited }) => `${plain(owner)}, client ${client}, for ${duration(waited)}`);
  showList(list, lines.length ? lines : ["Nobody waits."]);
  return row;
}

function showLocks() {
  const wanted = inputById("search").value.normalize().toLowerCase();
  /** @type {(text: string) => boolean} */
  const matches = (text) => text.normalize().toLowerCase().includes(wanted);
  const found = [...locks].filter(([name, lock]) => !wanted || matches(name) || lock.holders.some(({ owner }) => matches(plain(owner))));
  found.sort(([a, x], [b, y]) => y.waiters.length - x.waiters.length || (a < b ? -1 : 1));
  rows.arrange(found.slice(0, rowsShown).flatMap(([name, lock]) => [lockRow(name, lock), ...(opened.has(name) ? [queueRow(name, lock)] : [])]));
  // The sum comes from the list and not from the status, so that it agrees with the table.
  const waiting = found.reduce((sum, [, lock]) => sum + lock.waiters.length, 0);
  const counts = `${number(found.length)} ${found.length === 1 ? "lock" : "locks"}, ${number(waiting)} waiting.`;
  const order = `Longest queue first${found.length > rowsShown ? `; the first ${rowsShown} are shown` : ""}.`;
  setText(byId("locks-summary"), problem || `${counts} ${order}`);
  byId("lock-table").classList.toggle("outdated", Boolean(problem));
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
    endPause();
    return describeBreak(shortened(name), outcome);
  });
}

// ---- Reading ----

/**
 * Shows the leases of the locks that were read, with all locks and keys that end with them.
 * @param {number} db
 */
async function readLeases(db) {
  if (!may("LEASE.INFO")) return showList(byId("leases"), [denial("LEASE.INFO")]);
  const all = [...new Set([...locks.values()].flatMap((lock) => lock.holders.flatMap(({ lease }) => lease ?? [])))];
  const ids = all.slice(0, LEASES_MAX);
  /** @type {({pttl: number, keys: [number, Bytes][]} | null)[]} */
  const leases = ids.length ? await run(...ids.map((id) => ["LEASE.INFO", id])) : [];
  const lines = leases.map((lease, at) => {
    if (!lease) return `${ids[at]}: ended`;
    const more = lease.keys.length - LEASE_KEYS_MAX;
    const keys = lease.keys.slice(0, LEASE_KEYS_MAX).map(([inDb, key]) => plain(key) + (inDb === db ? "" : ` (database ${inDb})`));
    return `${ids[at]}, ${duration(lease.pttl)} left: ${keys.join(", ")}${more > 0 ? ` and ${number(more)} more` : ""}`;
  });
  if (all.length > ids.length) lines.push(`and ${number(all.length - ids.length)} more`);
  showList(byId("leases"), lines.length ? lines : ["No lock depends on a lease."]);
}

/**
 * Reads all locks of a database, unless the operator chooses another meanwhile.
 * @param {number} db
 */
async function readLocks(db) {
  const seen = new Map();
  let cursor = "0";
  do {
    const [next, found] = await readIn(db, ["LOCK.LIST", cursor, "COUNT", LIST_COUNT]);
    if (db !== chosenDb()) return;
    cursor = next;
    for (const listed of found) {
      const lock = { ...listed, db, readAt: performance.now() };
      seen.set(plain(lock.key), lock);
      // Of many locks, each appears as soon as it is found.
      locks.set(plain(lock.key), lock);
    }
    if (cursor === "0") {
      locks = seen;
      problem = "";
    }
    showLocks();
  } while (cursor !== "0");
}

/** @param {string} reason */
function clearLocks(reason) {
  locks = new Map();
  opened.clear();
  problem = reason;
  showLocks();
  showList(byId("leases"), [reason]);
}

async function refresh() {
  if (!may("LOCK.LIST")) return clearLocks(denial("LOCK.LIST"));
  const db = chosenDb();
  try {
    await readLocks(db);
  } catch (error) {
    if (db !== chosenDb()) return;
    const reason = `The locks cannot be read: ${explain(error)}`;
    if (reason.includes("NOPERM")) return clearLocks(reason);
    problem = locks.size ? `${reason}. The table shows their last known state.` : reason;
    showLocks();
    return showList(byId("leases"), [reason]);
  }
  await readLeases(db).catch((error) => showList(byId("leases"), [`The leases cannot be read: ${explain(error)}`]));
}

/** Keeps the table current for as long as the page is open. */
export async function watchLocks() {
  byId("filter").onsubmit = (event) => event.preventDefault();
  byId("db").oninput = () => {
    clearLocks("Reading the locks…");
    endPause();
  };
  byId("search").oninput = () => {
    rowsShown = ROWS_FIRST;
    showLocks();
  };
  byId("more").onclick = () => {
    rowsShown += ROWS_STEP;
    showLocks();
  };
  showLocks();
  for (;;) {
    const began = performance.now();
    const needed = new Promise((done) => (endPause = done));
    await refresh();
    // A reading that has failed was slow because it waited, which has cost the server nothing.
    await Promise.race([needed, sleep(Math.max(PAUSE_MS, problem ? 0 : PAUSE_FACTOR * (performance.now() - began)))]);
  }
}

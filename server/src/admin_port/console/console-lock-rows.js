// The rows of one lock in the table: its own, one for each further holder, and its queue.
import { children, fillRow, showList } from "./console-elements.js";
import { counted, duration, number, plain } from "./console-text.js";

/** @import { Button, Cell, Rows } from "./console-elements.js" */
/** @import { Holder, Lock, Waiter } from "./types" */

/** The columns of the table. */
const COLUMNS = 8;
/** Holders that have a row until the operator asks for all. */
const HOLDERS_FIRST = 10;

/**
 * A lock as the table shows it.
 * @typedef {object} Shown
 * @property {string} name
 * @property {Lock} lock
 * @property {(one: Holder | Waiter) => boolean} isSought Whether the search has found the lock by this client.
 * @property {boolean} hasQueue Whether its queue is open.
 * @property {boolean} hasAllHolders
 * @property {Button[]} buttons The first one opens the queue.
 * @property {() => void} showAllHolders
 */

/**
 * How much of a lock is taken, unless it is simply held by one.
 * @param {Lock} lock
 * @returns {string}
 */
function describeUse({ mode, limit, holders, delayed }) {
  const permits = holders.reduce((sum, holder) => sum + holder.permits, 0);
  return [
    limit && `${number(permits)} of ${counted(limit, "permit")} in use`,
    mode === "shared" && `shared by ${counted(holders.length, "reader")}`,
    delayed && holders.length && `lock-delay for another ${duration(delayed)}`,
  ].filter(Boolean).join(", ");
}

/**
 * The cells from Owner to Token. Their times are those of the reading, because the holder may be gone since.
 * @param {Lock} lock
 * @param {Holder} holder
 * @returns {Cell[]}
 */
function holderCells({ limit, serverTimeMs }, { owner, data, permits, addr, name, since, pttl, delay, token }) {
  return [
    { label: "Owner", text: plain(owner) + (data ? ` [${plain(data)}]` : ""), note: limit ? counted(permits, "permit") : "" },
    { label: "Client", text: addr ? `${addr} ${plain(name)}`.trim() : "?" },
    { label: "Held for", text: since ? duration(Math.max(0, serverTimeMs - since)) : "?" },
    { label: "Time left", text: duration(pttl), note: delay ? `then a delay of ${duration(delay)}` : "" },
    { label: "Token", text: String(token) },
  ];
}

/**
 * The same cells for a lock without a holder.
 * @param {Lock} lock
 * @returns {Cell[]}
 */
const delayCells = ({ remaining }) => [
  { label: "Owner", text: "nobody: lock-delay" },
  { label: "Client", text: "" },
  { label: "Held for", text: "" },
  { label: "Time left", text: duration(remaining) },
  { label: "Token", text: "" },
];

/**
 * @param {Rows} rows
 * @param {Shown} shown
 * @returns {HTMLTableRowElement}
 */
function firstRow(rows, { name, lock, hasQueue, buttons }) {
  const row = rows.get(`lock ${name}`);
  const [queueButton] = fillRow(row, [
    { label: "Key", text: name, note: [describeUse(lock), lock.obstacle && `Break is off: ${lock.obstacle}`].filter(Boolean).join(". ") },
    { label: "Waiting", text: number(lock.waiters.length) },
    ...(lock.holders.length ? holderCells(lock, lock.holders[0]) : delayCells(lock)),
  ], buttons);
  queueButton.setAttribute("aria-expanded", String(hasQueue));
  return row;
}

/**
 * A row for each holder but the first. Of very many, the last row offers the rest.
 * @param {Rows} rows
 * @param {Shown} shown
 * @returns {HTMLTableRowElement[]}
 */
function holderRows(rows, { name, lock, isSought, hasAllHolders, showAllHolders }) {
  const count = number(lock.holders.length);
  const places = [...lock.holders.keys()].filter((at) => at > 0 && (hasAllHolders || at < HOLDERS_FIRST || isSought(lock.holders[at])));
  const showAll = { text: `Show all ${count}`, label: `Show all holders of ${name}`, press: showAllHolders };
  const hasMore = places.length + 1 < lock.holders.length;
  return places.map((at) => {
    const row = rows.get(`holder ${at} ${name}`);
    row.className = "holder";
    fillRow(row, [
      { label: "Key", text: "", note: `holder ${number(at + 1)} of ${count}` },
      { label: "Waiting", text: "" },
      ...holderCells(lock, lock.holders[at]),
    ], hasMore && at === places.at(-1) ? [showAll] : []);
    return row;
  });
}

/**
 * The waiters with their places in the queue: those that the search has found, or else all.
 * @param {Rows} rows
 * @param {Shown} shown
 * @returns {HTMLTableRowElement}
 */
function queueRow(rows, { name, lock: { waiters }, isSought }) {
  const row = rows.get(`queue ${name}`);
  row.className = "queue";
  const [cell] = children(row, "td", 1);
  cell.colSpan = COLUMNS;
  const [list] = children(cell, "ol", 1);
  list.tabIndex = 0;
  list.setAttribute("aria-label", `Clients that wait for ${name}`);
  const sought = [...waiters.entries()].filter(([, waiter]) => isSought(waiter));
  const listed = sought.length ? sought : [...waiters.entries()];
  const lines = listed.map(([, { owner, client, waited }]) => `${plain(owner)}, client ${client}, for ${duration(waited)}`);
  const items = showList(list, lines.length ? lines : ["Nobody waits."]);
  items.forEach((item, at) => (item.value = (listed[at]?.[0] ?? 0) + 1));
  return row;
}

/**
 * @param {Rows} rows
 * @param {Shown} shown
 * @returns {HTMLTableRowElement[]}
 */
export const rowsOfLock = (rows, shown) => [firstRow(rows, shown), ...holderRows(rows, shown), ...(shown.hasQueue ? [queueRow(rows, shown)] : [])];

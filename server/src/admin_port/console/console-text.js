// Keys, numbers and times as text.

/** @import { Bytes } from "./types" */

/** Characters that a cell or a line shows of a name. */
const SHOWN_LEN_MAX = 80;
/** How many of those come from its end. */
const TAIL_LEN = 20;
const CHARACTERS = new Intl.Segmenter();
/** @type {Record<string, string>} */
const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t", "\\": "\\\\" };

/**
 * A key or an owner as visible text. Different keys give different texts.
 * @param {?Bytes} [value]
 * @returns {string}
 */
export function plain(value) {
  if (value === null || value === undefined) return "";
  if (typeof value === "object") return value.hex.replace(/../g, "\\x$&");
  // HTML would hide control characters, and spaces at the ends or in a row.
  return value.replace(/[\\\p{Cc}\p{Cf}]|[^\S ]|^ | $| (?= )/gu, (one) => ESCAPES[one] ?? `\\u{${one.codePointAt(0)?.toString(16)}}`);
}

/**
 * A test of whether a key or an owner has this text, as it is or as it is shown, in any case and composition.
 * @param {string} text
 * @returns {(value: Bytes) => boolean}
 */
export function contains(text) {
  /** @type {(text: string) => string} */
  const folded = (any) => any.normalize().toLowerCase();
  const wanted = folded(text);
  return (value) => folded(plain(value)).includes(wanted) || (typeof value === "string" && folded(value).includes(wanted));
}

/**
 * The beginning of a text, with at most `len` code units. What a reader sees as one character stays whole.
 * @type {(text: string, len: number) => string}
 */
export const head = (text, len) => text.slice(0, CHARACTERS.segment(text).containing(len)?.index);

/**
 * The same for its end.
 * @param {string} text
 * @param {number} len
 * @returns {string}
 */
function tail(text, len) {
  const before = CHARACTERS.segment(text).containing(text.length - len - 1);
  return text.slice(before ? before.index + before.segment.length : 0);
}

/** @type {(text: string) => string} */
export const shortened = (text) => (text.length > SHOWN_LEN_MAX ? `${head(text, SHOWN_LEN_MAX - TAIL_LEN - 1)}…${tail(text, TAIL_LEN)}` : text);

/** @type {(text: string) => string} */
export const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;

/** @type {(value: ?number) => string} */
export const number = (value) => value?.toLocaleString("en") ?? "?";

/** @type {(count: number, noun: string) => string} */
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

/** @type {(unixMs: number) => string} */
export const time = (unixMs) => new Date(unixMs).toLocaleString("sv");

/**
 * "node 2", or "nodes 2, 3".
 * @param {string} noun
 * @param {{id: number}[]} items
 * @returns {string}
 */
export const named = (noun, items) => `${noun}${items.length > 1 ? "s" : ""} ${items.map((item) => item.id).join(", ")}`;

/**
 * @param {?number} ms
 * @returns {string}
 */
export function duration(ms) {
  if (ms === null) return "?";
  if (ms > 1e14) return "for ever";
  if (ms < 1000) return `${Math.round(ms)} ms`;
  const s = ms / 1000;
  if (s < 60) return `${s.toFixed(1)} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min ${Math.floor(s % 60)} s`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
}

/**
 * @param {?number} bytes
 * @returns {string}
 */
export function size(bytes) {
  if (bytes === null) return "?";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; bytes >= 1024 && unit < units.length - 1; unit++) bytes /= 1024;
  return `${unit ? bytes.toFixed(1) : bytes}\u00a0${units[unit]}`;
}

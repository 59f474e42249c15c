// The lists at the end of the page: the last events of locks, the slow log and the change feeds.
import { read } from "./console-api.js";
import { byId, showList } from "./console-elements.js";
import { duration, head, number, plain, shortened, time } from "./console-text.js";
import { denial, may } from "./console-user.js";
import { Watch } from "./console-watch.js";

/** @import { Bytes, Feed, LockEvent } from "./types" */

const SLOW_ENTRIES_MAX = 50;
/** Characters to show of a slow command. */
const SLOW_COMMAND_LEN_MAX = 300;
const SLOW_LOG_PAUSE_MS = 5000;
const FEEDS_PAUSE_MS = 2000;

/** @param {LockEvent[]} events Oldest first. */
export function showEvents(events) {
  showList(byId("events"), events.toReversed().map(({ unix_ms, event, key, db }) =>
    `${time(unix_ms)} ${event.replace("lock.", "")}: ${shortened(plain(key))}${db ? ` (database ${db})` : ""}`));
}

/**
 * @param {AbortSignal} signal
 * @returns {Promise<string[]>}
 */
async function slowLogLines(signal) {
  if (!may("SLOWLOG GET")) return [denial("SLOWLOG GET")];
  /** @type {[id: number, unixS: number, tookUs: number, args: Bytes[], addr: string, name: Bytes][][]} */
  const [entries] = await read([["SLOWLOG", "GET", SLOW_ENTRIES_MAX]], signal);
  const lines = entries.map(([, unixS, tookUs, args, addr, name]) => {
    const command = head(args.map(plain).join(" "), SLOW_COMMAND_LEN_MAX);
    return `${time(unixS * 1000)} ${duration(tookUs / 1000)}: ${command} (${addr}${name ? ` ${plain(name)}` : ""})`;
  });
  return lines.length ? lines : ["No command was slow."];
}

export const slowLogWatch = new Watch({
  name: "slow log",
  sections: ["slow-section"],
  pauseMs: SLOW_LOG_PAUSE_MS,
  read: async (signal) => void showList(byId("slow"), await slowLogLines(signal)),
  clear: () => showList(byId("slow"), []),
});

/**
 * A line for a feed, and one for each of its consumer groups.
 * @param {Feed} feed
 * @returns {string[]}
 */
function feedLines(feed) {
  const name = shortened(plain(feed.name));
  const place = `${shortened(plain(feed.prefix))}*${feed.db ? ` in database ${feed.db}` : ""}`;
  const groups = feed.groups.map((group) =>
    `${name}, consumer group ${shortened(plain(group.name))}: lag ${number(group.lag)}, ${number(group.pending)} pending` +
    (group.gap ? ". It has missed entries, and reads nothing until XGROUP SETID" : ""));
  return [`${name} watches ${place}: ${number(feed.length)} of ${number(feed.maxlen)} entries, last seq ${number(feed["last-seq"])}`, ...groups];
}

/** @param {Feed[]} feeds */
function showFeeds(feeds) {
  byId("feeds-section").hidden = !feeds.length;
  showList(byId("feeds"), feeds.flatMap(feedLines));
}

export const feedWatch = new Watch({
  name: "feeds",
  sections: ["feeds-section"],
  pauseMs: FEEDS_PAUSE_MS,
  read: async (signal) => showFeeds(may("FEED.LIST") ? (await read([["FEED.LIST"]], signal))[0] : []),
  clear: () => showFeeds([]),
});

// The lists at the end of the page: the last events of locks, the slow log and the change feeds.
import { explain, run, sleep } from "./console-api.js";
import { byId, showList } from "./console-elements.js";
import { duration, number, plain, shortened, time } from "./console-text.js";
import { denial, may } from "./console-user.js";

/** @import { Bytes, Feed, LockEvent } from "./types" */

/** As many events as the server keeps. */
const EVENTS_MAX = 100;
const SLOW_ENTRIES_MAX = 50;
/** Characters to show of a slow command. */
const SLOW_COMMAND_LEN_MAX = 300;
const SLOW_LOG_PAUSE_MS = 5000;
const FEEDS_PAUSE_MS = 2000;

/**
 * Returns a listener that shows the events of one stream, the newest first. Each stream begins with all that the server keeps.
 * @returns {(more: LockEvent[]) => void}
 */
export function listEvents() {
  /** @type {LockEvent[]} */
  let events = [];
  showList(byId("events"), []);
  return (more) => {
    events = [...more.reverse(), ...events].slice(0, EVENTS_MAX);
    showList(byId("events"), events.map(({ unix_ms, event, key, db }) =>
      `${time(unix_ms)} ${event.replace("lock.", "")}: ${shortened(plain(key))}${db ? ` (database ${db})` : ""}`));
  };
}

/** @returns {Promise<string[]>} */
async function slowLogLines() {
  if (!may("SLOWLOG GET")) return [denial("SLOWLOG GET")];
  /** @type {[id: number, unixS: number, tookUs: number, args: Bytes[], addr: string, name: Bytes][][]} */
  const [entries] = await run(["SLOWLOG", "GET", SLOW_ENTRIES_MAX]);
  const lines = entries.map(([, unixS, tookUs, args, addr, name]) => {
    const command = args.map(plain).join(" ").slice(0, SLOW_COMMAND_LEN_MAX);
    return `${time(unixS * 1000)} ${duration(tookUs / 1000)}: ${command} (${addr}${name ? ` ${plain(name)}` : ""})`;
  });
  return lines.length ? lines : ["No command was slow."];
}

export async function watchSlowLog() {
  for (;;) {
    showList(byId("slow"), await slowLogLines().catch((error) => [`The slow log cannot be read: ${explain(error)}`]));
    await sleep(SLOW_LOG_PAUSE_MS);
  }
}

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

export async function watchFeeds() {
  for (;;) {
    try {
      const [feeds] = may("FEED.LIST") ? await run(["FEED.LIST"]) : [[]];
      byId("feeds-section").hidden = !feeds.length;
      showList(byId("feeds"), feeds.flatMap(feedLines));
    } catch (error) {
      // The section stays as visible as it was: a failure does not mean that the feeds are gone.
      showList(byId("feeds"), [`The feeds cannot be read: ${explain(error)}`]);
    }
    await sleep(FEEDS_PAUSE_MS);
  }
}

// The console: shows what /events sends, and runs commands through /command.
import { severalGroups, showOverview, showVerdict } from "./console-overview.js";

const ROWS_FIRST = 10; // Rows of locks to begin with, so that the rest of the page stays in reach.
const ROWS_STEP = 100; // Rows that "Show more" adds.
const CELL_LEN_MAX = 80; // Characters that a cell shows. Its tooltip has the rest.
const FACT_LEN_MAX = 60; // A longer fact gets a line of its own.
const TYPED_LEN_MAX = 60; // A longer key need not be typed to confirm.
const LIST_COUNT = 1000; // Keys that one LOCK.LIST visits.
const LEASES_MAX = 64; // Leases to show: as many commands as one request may have.
const LEASE_KEYS_MAX = 20; // Keys to show of one lease.
const PASS_PAUSE_MS = 2000; // At least this long between two readings of all locks.

const $ = (id) => document.getElementById(id);
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
const KEY = "holdfast-authorization";
let authorization = sessionStorage.getItem(KEY) || "";
let locks = new Map(); // By key, as read last.
let shown = ROWS_FIRST;
let serverAheadMs = 0; // The server's clock minus the browser's.
const opened = new Set(); // Locks whose queue is shown.

// ---- Talking to the server ----

const headers = (more) => ({ ...(authorization ? { Authorization: authorization } : {}), ...more });

/** Runs commands on one connection. Returns their replies; an error is `{error: text}`. */
async function run(...commands) {
  const answer = await fetch("command", {
    method: "POST",
    headers: headers({ "Content-Type": "application/json" }),
    body: JSON.stringify(commands),
  });
  if (!answer.ok) throw new Error((await answer.text()).trim());
  return answer.json();
}

const errorIn = (replies) => replies.find((reply) => reply && reply.error)?.error;

async function isSignedIn() {
  return (await (await fetch("access", { headers: headers() })).json()).signed_in;
}

/** Reads the server's events until the stream ends. */
async function follow() {
  const answer = await fetch("events", { headers: headers() });
  if (!answer.ok) throw new Error((await answer.text()).trim());
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  connection("live", "good");
  let text = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    text += value;
    for (let end = text.indexOf("\n\n"); end >= 0; end = text.indexOf("\n\n")) {
      const [, name, data] = /^event: (\w+)\ndata: (.*)$/s.exec(text.slice(0, end)) || [];
      text = text.slice(end + 2);
      if (name === "status") showStatus(JSON.parse(data));
      if (name === "locks") showEvents(JSON.parse(data));
    }
  }
}

// ---- Text ----

const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t", "\\": "\\\\" };

/** A key or owner as text that can be seen and typed. Different keys give different texts. */
function plain(value) {
  if (value === null || value === undefined) return "";
  if (typeof value === "object") return value.hex.replace(/../g, "\\x$&");
  // Also what HTML would hide: control characters, and spaces at the ends or in a row.
  return String(value).replace(/[\\\p{Cc}\p{Cf}]|[^\S ]|^ | $| (?= )/gu, (one) => ESCAPES[one] ?? `\\u{${one.codePointAt(0).toString(16)}}`);
}

const shortened = (text) => (text.length > CELL_LEN_MAX ? `${text.slice(0, CELL_LEN_MAX - 21)}…${text.slice(-20)}` : text);
const number = (value) => (value === null || value === undefined ? "?" : Number(value).toLocaleString("en"));
const time = (ms) => new Date(ms).toLocaleString("sv");

function duration(ms) {
  if (ms === null || ms === undefined) return "?";
  if (ms > 1e14) return "for ever";
  if (ms < 1000) return `${Math.round(ms)} ms`;
  const s = ms / 1000;
  if (s < 60) return `${s.toFixed(1)} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min ${Math.floor(s % 60)} s`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
}

function size(bytes) {
  if (bytes === null || bytes === undefined) return "?";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; bytes >= 1024 && unit < units.length - 1; unit++) bytes /= 1024;
  return `${unit ? bytes.toFixed(1) : bytes}\u00a0${units[unit]}`;
}

// ---- Elements ----

function element(name, text, kind) {
  const made = document.createElement(name);
  if (text !== undefined) made.textContent = text;
  if (kind) made.className = kind;
  return made;
}

function setText(place, text) {
  if (place.textContent !== text) place.textContent = text;
}

function connection(text, kind) {
  setText($("connection"), text);
  $("connection").className = kind;
}

function notice(text, kind = "bad") {
  $("notice").className = kind;
  $("notice").textContent = text;
}

/** Puts rows in this order into a table, and keeps the focus where it is. */
function arrange(body, rows) {
  const focused = document.activeElement;
  rows.forEach((row, at) => {
    if (body.children[at] !== row) body.insertBefore(row, body.children[at] || null);
  });
  while (body.children.length > rows.length) body.lastElementChild.remove();
  if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
}

/** The row with this id, made at the first call with a cell for each label. */
function rowOf(body, id, labels) {
  body.rowsById ??= new Map();
  let row = body.rowsById.get(id);
  if (!row) {
    row = element("tr");
    for (const label of labels) {
      const cell = row.appendChild(element("td"));
      if (label) cell.dataset.label = label;
    }
    row.lastElementChild.className = "actions";
    body.rowsById.set(id, row);
  }
  return row;
}

function fill(row, texts) {
  texts.forEach((text, at) => {
    setText(row.children[at], shortened(text));
    row.children[at].title = text.length > CELL_LEN_MAX ? text : "";
  });
}

function button(row, text, act, kind) {
  const made = row.lastElementChild.appendChild(element("button", text, kind));
  made.type = "button";
  made.addEventListener("click", act);
  return made;
}

/** Asks to type `word`. Resolves to whether that was done. */
function confirmed(title, text, word) {
  setText($("confirm-title"), title);
  setText($("confirm-text"), text);
  setText($("confirm-word"), word);
  const [dialog, input, yes] = [$("confirm"), $("confirm-input"), $("confirm-yes")];
  input.value = "";
  yes.disabled = true;
  input.oninput = () => { yes.disabled = input.value !== word; };
  // Enter must not press the first button, which is Cancel.
  input.onkeydown = (event) => {
    if (event.key !== "Enter") return;
    event.preventDefault();
    if (!yes.disabled) yes.click();
  };
  dialog.returnValue = "no";
  dialog.showModal();
  input.focus();
  return new Promise((done) => {
    dialog.onclose = () => done(dialog.returnValue === "yes" && input.value === word);
  });
}

/** Runs commands and says how they ended. */
async function act(done, ...commands) {
  try {
    const replies = await run(...commands);
    const error = errorIn(replies);
    if (error) notice(error);
    else notice(done(replies.at(-1)), "good");
  } catch (error) {
    notice(error.message);
  }
}

// ---- Node and members ----

function showStatus(now) {
  const { raft, memory, locks: held, disk, refused } = now;
  setText($("node"), `${raft ? `node ${raft.id}, ` : ""}port ${now.port}, version ${now.version}`);
  serverAheadMs = now.time_ms - Date.now();
  showOverview(now);
  const facts = [["Ready", now.ready ? "yes" : `no: ${now.reason}`, now.ready]];
  const groups = severalGroups(raft);
  if (groups.length) {
    const up = groups.filter((group) => group.quorum).length;
    facts.push(["Groups with a quorum", `${up} of ${groups.length}`, up === groups.length]);
    const crossings = raft.crossings.map(([prefix, count]) => `${prefix}\u00a0(${number(count)})`);
    if (crossings.length) facts.push(["Prefixes across groups", crossings.join(", ")]);
  }
  if (raft) {
    facts.push(
      ["Role", raft.role],
      ["Leader", raft.leader ? `node ${raft.leader}, ${raft.leader_addr}` : "none", Boolean(raft.leader)],
      ["Term", number(raft.term)],
      ["Quorum", raft.quorum ? "yes" : "no", raft.quorum],
      ["New leaders in 24 h", number(raft.leader_changes_24h)],
      ["Log", `${number(raft.log_entries)} entries, ${size(raft.log_bytes)}`],
      ["Snapshot", size(raft.snapshot_bytes)],
    );
    if (raft.preferred_zone) facts.push(["Preferred zone", `${raft.preferred_zone}: ${raft.preferred_zone_state}`, raft.preferred_zone_state === "met"]);
    if (raft.error) facts.push(["Error", raft.error, false]);
    if (raft.held_entry) facts.push(["Held at entry", `${raft.held_entry}: ${raft.held_command}`, false]);
  }
  const syncs = raft?.log || now.journal;
  if (syncs) facts.push(["Sync, p50 / p99", `${syncs.sync_p50_ms ?? "?"} / ${syncs.sync_p99_ms ?? "?"} ms`]);
  facts.push(
    ["Quarantine of locks", held.quarantine_left_ms ? duration(held.quarantine_left_ms) : "none", !held.quarantine_left_ms],
    ["Refused writes", number(refused.count)],
    ["Last refused write", refused.last ? `${time(refused.last.unix_ms)}: ${refused.last.error}` : "none"],
    ["Memory", `${size(memory.used)}${memory.max ? ` of ${size(memory.max)}` : ""}, peak ${size(memory.peak)}, resident ${size(memory.rss)}`],
    ["Disk free", disk ? `${size(disk.free)} of ${size(disk.total)}` : "?"],
    ["Clients", number(now.clients)],
    ["Commands per second", number(now.ops_per_s)],
    ["Up for", duration(now.uptime_s * 1000)],
    ["Locks granted / expired / broken", `${number(held.granted)} / ${number(held.expired)} / ${number(held.broken)}`],
  );
  showFacts($("facts"), facts);
  showAutopilot(raft?.autopilot);
  showBackup(now.backup);
  showJobs(now.jobs, Boolean(raft));
  $("members-section").hidden = $("elections-section").hidden = !raft;
  $("groups-section").hidden = $("member-groups").hidden = !groups.length;
  if (raft) {
    setText($("members-count"), String(raft.members.length));
    setText($("groups-count"), String(groups.length));
    showMembers(raft, groups);
    arrange($("groups"), groups.map((group) => groupRow(group, raft.members)));
    showList($("elections"), raft.elections.map((one) =>
      `${time(one.unix_s * 1000)}: node ${one.leader} leads, after ${duration(one.took_ms)} without a leader`));
  }
}

/** Each fact is a name, a text, and `false` if it is a fault. */
function showFacts(list, facts) {
  while (list.children.length > facts.length) list.lastElementChild.remove();
  facts.forEach(([name, value, good], at) => {
    const place = list.children[at] || list.appendChild(element("div"));
    if (!place.children.length) place.append(element("dt"), element("dd"));
    place.className = value.length > FACT_LEN_MAX ? "wide" : "";
    setText(place.children[0], name);
    setText(place.children[1], value);
    place.children[1].className = good === false ? "bad" : "";
  });
}

const AUTOPILOT_HINTS = {
  off: "Members are replaced and groups are spread only by command. The directive raft-peers turns the autopilot on.",
  paused: "Lost members are not replaced until RAFT.AUTOPILOT RESUME.",
};

function showAutopilot(autopilot) {
  $("autopilot-section").hidden = !autopilot;
  if (!autopilot) return;
  const { state, waits_for: waits, actions } = autopilot;
  setText($("autopilot-state"), state === "on" && waits.length ? "on, waiting" : state);
  setText($("autopilot-hint"), AUTOPILOT_HINTS[state] ?? "");
  $("autopilot-lists").hidden = state === "off";
  showList($("autopilot-waits"), waits);
  showList($("autopilot-actions"), actions.map((action) => `${time(action.unix_s * 1000)}: ${action.text}`));
}

function showBackup(backup) {
  $("backup-section").hidden = !backup;
  if (!backup) return;
  const age = backup.age_s === null ? "none yet" : `${duration(backup.age_s * 1000)} old`;
  setText($("backup-state"), backup.error ? `failing, ${age}` : age);
  $("backup-state").className = backup.error ? "bad" : "";
  showFacts($("backup"), [["URL", backup.url], ["Branch", backup.branch ?? "unknown"], ["Error", backup.error ?? "none", !backup.error]]);
}

/**
 * @param {import("./console-overview.js").Jobs} jobs
 * @param {boolean} isMember
 */
function showJobs(jobs, isMember) {
  $("jobs-section").hidden = !isMember && !jobs.inactive;
  setText($("jobs-state"), `redelivery ${jobs.redelivery}`);
  $("jobs-state").className = jobs.inactive ? "bad" : "";
  $("jobs-hint").hidden = !isMember || !jobs.uncovered_blocking_pops;
  showFacts($("jobs"), [
    ["Covered pops", number(jobs.covered_pops)],
    ["Uncovered blocking pops", number(jobs.uncovered_blocking_pops)],
    ["Unconfirmed jobs", number(jobs.unconfirmed)],
    ["Returned jobs", number(jobs.returned)],
  ]);
}

/** `groups` is empty in a cluster of one group. */
function showMembers(raft, groups) {
  const hasZones = raft.members.some((member) => member.zone);
  $("member-zone").hidden = !hasZones;
  const rows = raft.members.map((member) => {
    const row = rowOf($("members"), member.id, ["Id", "Address", "Zone", "Role", "Last contact", "Lag", "Groups", ""]);
    const held = groups.filter((group) => [...group.voters, ...group.learners].includes(member.id));
    const led = held.filter((group) => group.quorum && group.leader === member.id);
    fill(row, [
      String(member.id),
      member.addr,
      plain(member.zone) || "none",
      member.role,
      `${duration(member.last_contact_ms)}${member.lost ? ": lost" : ""}`,
      member.lag === null ? "?" : `${number(member.lag)} entries`,
      `holds ${held.length}, leads ${led.length}`,
    ]);
    row.children[2].hidden = !hasZones;
    row.children[6].hidden = !groups.length;
    row.children[4].className = member.lost ? "bad" : "";
    if (!row.lastElementChild.children.length) {
      const name = `node ${member.id} at ${member.addr}`;
      button(row, "Hand over", async () => {
        if (await confirmed("Hand leadership over", `To ${name}. Clients wait for a moment.`, String(member.id))) {
          await act(() => `${name} leads now`, ["RAFT.TRANSFER_LEADER", String(member.id)]);
        }
      }).setAttribute("aria-label", `Hand leadership over to ${name}`);
      button(row, "Remove", async () => {
        const first = $("groups-section").hidden ? "" : "Its groups are first copied to other nodes. That goes on even if this page stops waiting. ";
        const then = raft.autopilot.state === "off" ? "It needs an empty directory to join again." : "Stop it afterwards: if it restarts, it joins again.";
        if (await confirmed("Remove a member", `${first}The cluster forgets ${name}. ${then}`, member.addr)) {
          notice(`Removing ${name}`, "");
          await act(() => `${name} was removed`, ["RAFT.NODE", "REMOVE", String(member.id)]);
        }
      }, "danger").setAttribute("aria-label", `Remove ${name}`);
    }
    row.lastElementChild.firstElementChild.disabled = member.role !== "follower";
    row.lastElementChild.firstElementChild.hidden = groups.length > 0;
    return row;
  });
  arrange($("members"), rows);
}

function groupRow(group, members) {
  const row = rowOf($("groups"), group.id, ["Group", "Slots", "Leader", "Voters", "Learners", "Quorum", "On this node", "Hand over to"]);
  const { replica, voters } = group;
  const isLost = (id) => members.some((member) => member.id === id && member.lost);
  const nodes = (ids) => ids.map((id) => `${id}${isLost(id) ? " (lost)" : ""}`).join(", ") || "none";
  const fault = replica?.held_entry ? `held at entry ${replica.held_entry}: ${replica.held_command}` : replica?.error;
  fill(row, [
    String(group.id),
    `${group.first_slot}-${group.last_slot}`,
    group.quorum ? `node ${group.leader}` : "none",
    nodes(voters),
    nodes(group.learners),
    group.quorum ? "yes" : "no",
    fault || (replica ? `${replica.role}, at entry ${number(replica.applied_index)}` : "no replica"),
  ]);
  row.children[3].className = voters.some(isLost) ? "bad" : "";
  row.children[5].className = group.quorum ? "" : "bad";
  row.children[6].className = fault ? "bad" : "";
  // The buttons stay while the voters do, so that they keep the focus.
  if (row.voters !== voters.join()) {
    row.voters = voters.join();
    row.lastElementChild.replaceChildren();
    for (const id of voters) {
      button(row, String(id), () => handGroupOver(group.id, id)).setAttribute("aria-label", `Hand group ${group.id} over to node ${id}`);
    }
  }
  voters.forEach((id, at) => {
    row.lastElementChild.children[at].disabled = !group.quorum || id === group.leader || isLost(id);
  });
  return row;
}

async function handGroupOver(group, node) {
  if (await confirmed(`Hand group ${group} over`, `To node ${node}. Clients of this group wait for a moment.`, String(node))) {
    await act(() => `node ${node} leads group ${group} now`, ["RAFT.GROUP", "TRANSFER", String(group), String(node)]);
  }
}

// ---- Locks ----

/** Reads all locks of the database, again and again. */
async function readLocks() {
  for (;;) {
    const began = performance.now();
    const db = $("db").value || "0";
    try {
      const seen = new Map();
      let cursor = "0";
      do {
        const [chosen, reply] = await run(["SELECT", db], ["LOCK.LIST", cursor, "COUNT", String(LIST_COUNT)]);
        const error = errorIn([chosen, reply]);
        if (error) throw new Error(error);
        cursor = reply[0];
        for (const lock of reply[1]) {
          seen.set(plain(lock.key), lock);
          // Locks among many keys appear as soon as they are found.
          locks.set(plain(lock.key), lock);
        }
        if (db !== ($("db").value || "0")) break;
        if (cursor !== "0") showLocks();
      } while (cursor !== "0");
      locks = seen;
      showLocks();
      await readLeases(db);
    } catch (error) {
      setText($("locks-summary"), `The locks cannot be read: ${error.message}`);
    }
    // With many keys the reading takes long. It must not keep the server busy.
    await sleep(Math.max(PASS_PAUSE_MS, 4 * (performance.now() - began)));
  }
}

/** Counted from the list, so that the sum always agrees with the table. */
const waitersOf = (entries) => entries.reduce((sum, [, lock]) => sum + lock.waiters.length, 0);

function showLocks() {
  const wanted = $("search").value.toLowerCase();
  const matches = ([key, lock]) => !wanted || key.toLowerCase().includes(wanted)
    || lock.holders.some((holder) => plain(holder.owner).toLowerCase().includes(wanted));
  const found = [...locks].filter(matches);
  found.sort(([a, x], [b, y]) => y.waiters.length - x.waiters.length || (a < b ? -1 : 1));
  const body = $("lock-rows");
  const rows = found.slice(0, shown).flatMap(([key, lock]) => lockRows(body, key, lock));
  arrange(body, rows);
  const kept = new Set(rows);
  for (const [id, row] of body.rowsById || []) if (!kept.has(row)) body.rowsById.delete(id);
  setText($("locks-summary"), `${number(found.length)} ${found.length === 1 ? "lock" : "locks"}, ${number(waitersOf(found))} waiting. Longest queue first${found.length > shown ? `; the first ${shown} are shown` : ""}.`);
  $("more").hidden = found.length <= shown;
}

function lockRows(body, key, lock) {
  const row = rowOf(body, key, ["Key", "Waiting", "Owner", "Client", "Held for", "Time left", "Token", ""]);
  row.lock = lock;
  const { holders, waiters } = lock;
  const all = (of) => holders.map(of).join(", ");
  const mode = lock.mode === "exclusive" ? "" : ` (${lock.mode}${lock.limit ? ` of ${lock.limit}` : ""})`;
  fill(row, [
    key + mode,
    number(waiters.length),
    holders.length ? all((one) => plain(one.owner) + (one.data ? ` [${plain(one.data)}]` : "")) : "nobody: lock-delay",
    all((one) => (one.addr ? `${plain(one.addr)}${one.name ? ` ${plain(one.name)}` : ""}` : "?")),
    all((one) => (one.since ? duration(Math.max(0, Date.now() + serverAheadMs - one.since)) : "?")),
    duration(lock.remaining),
    all((one) => String(one.token)),
  ]);
  if (!row.lastElementChild.children.length) {
    row.queueButton = button(row, "Queue", () => {
      if (!opened.delete(key)) opened.add(key);
      showLocks();
    });
    row.queueButton.setAttribute("aria-label", `Queue of ${key}`);
    button(row, "Break", () => breakLock(key, row.lock), "danger").setAttribute("aria-label", `Break ${key}`);
  }
  const isOpen = opened.has(key);
  row.queueButton.setAttribute("aria-expanded", String(isOpen));
  if (!isOpen) return [row];
  const queue = rowOf(body, `queue of ${key}`, [""]);
  queue.className = "queue";
  const cell = queue.firstElementChild;
  cell.colSpan = 8;
  cell.className = "";
  const list = cell.firstElementChild || cell.appendChild(element("ol"));
  list.tabIndex = 0;
  list.setAttribute("aria-label", `Clients that wait for ${key}`);
  showList(list, waiters.length
    ? waiters.map((one) => `${plain(one.owner)}, client ${one.client}, for ${duration(one.waited)}`)
    : ["Nobody waits."]);
  return [row, queue];
}

async function breakLock(key, lock) {
  const owners = lock.holders.map((holder) => plain(holder.owner)).join(", ");
  const word = key && key.length <= TYPED_LEN_MAX ? key : "break";
  const text = `${owners || "Nobody"} holds ${key}. The next client gets the lock although the holder may still work: only its token protects the data.`;
  if (!await confirmed("Break a lock", text, word)) return;
  const holder = lock.holders[0];
  // Breaks the lock only if it still has the holder that was shown.
  const check = holder ? [["LOCK.CHECK", lock.key, String(holder.token)]] : [];
  const done = (reply) => (reply === null ? `${key} has another holder by now, and was not broken` : `${key} was broken`);
  await act(done, ["SELECT", $("db").value || "0"], ["MULTI"], ...check, ["DEL", lock.key], ["EXEC"]);
  await readLock(key, lock).catch((error) => notice(error.message));
}

/** Reads one lock again. With many locks, the next reading of all of them can be seconds away. */
async function readLock(key, lock) {
  const replies = await run(["SELECT", $("db").value || "0"], ["LOCK.INFO", lock.key]);
  if (errorIn(replies)) return;
  if (replies[1]) locks.set(key, { ...replies[1], key: lock.key });
  else locks.delete(key);
  showLocks();
}

/** Shows the leases of the locks that were read, with all locks and keys that end with them. */
async function readLeases(db) {
  const holders = [...locks.values()].flatMap((lock) => lock.holders);
  const all = [...new Set(holders.map((holder) => holder.lease).filter(Boolean))];
  const ids = all.slice(0, LEASES_MAX);
  const leases = ids.length ? await run(...ids.map((id) => ["LEASE.INFO", String(id)])) : [];
  const name = ([inDb, key]) => plain(key) + (String(inDb) === db ? "" : ` (database ${inDb})`);
  const lines = leases.map((lease, at) => {
    if (!lease || lease.error) return `${ids[at]}: ${lease?.error ?? "ended"}`;
    const more = lease.keys.length - LEASE_KEYS_MAX;
    const keys = lease.keys.slice(0, LEASE_KEYS_MAX).map(name).join(", ");
    return `${ids[at]}, ${duration(lease.pttl)} left: ${keys}${more > 0 ? ` and ${number(more)} more` : ""}`;
  });
  if (all.length > ids.length) lines.push(`and ${number(all.length - ids.length)} more`);
  showList($("leases"), lines.length ? lines : ["No lock depends on a lease."]);
}

// ---- Lists ----

function showList(list, lines) {
  while (list.children.length > lines.length) list.lastElementChild.remove();
  lines.forEach((line, at) => setText(list.children[at] || list.appendChild(element("li")), line));
}

const events = [];
function showEvents(more) {
  events.unshift(...more.reverse());
  events.length = Math.min(events.length, 100);
  showList($("events"), events.map((one) =>
    `${time(one.unix_ms)} ${one.event.replace("lock.", "")}: ${shortened(plain(one.key))}${one.db ? ` (database ${one.db})` : ""}`));
}

async function readSlowLog() {
  for (;;) {
    try {
      const [entries] = await run(["SLOWLOG", "GET", "50"]);
      const lines = entries.error ? [entries.error] : entries.map(([, at, took, args, addr, name]) =>
        `${time(at * 1000)} ${duration(took / 1000)}: ${args.map(plain).join(" ").slice(0, 300)} (${addr}${name ? ` ${plain(name)}` : ""})`);
      showList($("slow"), lines.length ? lines : ["No command was slow."]);
    } catch (error) {
      showList($("slow"), [error.message]);
    }
    await sleep(5000);
  }
}

/** A line for a feed, and one for each of its consumer groups. */
function feedLines(feed) {
  const name = shortened(plain(feed.name));
  const place = `${shortened(plain(feed.prefix))}*${feed.db ? ` in database ${feed.db}` : ""}`;
  const groups = feed.groups.map((group) =>
    `${name}, consumer group ${shortened(plain(group.name))}: lag ${number(group.lag)}, ${number(group.pending)} pending` +
    (group.gap ? ". It has missed entries, and reads nothing until XGROUP SETID" : ""));
  return [`${name} watches ${place}: ${number(feed.length)} of ${number(feed.maxlen)} entries, last seq ${number(feed["last-seq"])}`, ...groups];
}

async function readFeeds() {
  for (;;) {
    try {
      const [feeds] = await run(["FEED.LIST"]);
      // A user without the command, or a cluster with an older member, has none to show.
      const lines = feeds.error ? [] : feeds.flatMap(feedLines);
      $("feeds-section").hidden = !lines.length;
      showList($("feeds"), lines);
    } catch (error) {
      showList($("feeds"), [error.message]);
    }
    await sleep(PASS_PAUSE_MS);
  }
}

// ---- Start ----

async function signIn() {
  $("main").hidden = true;
  $("sign-in").hidden = false;
  connection("signed out", "bad");
  $("secret").focus();
  await new Promise((done) => {
    $("sign-in").onsubmit = async (event) => {
      event.preventDefault();
      const [user, secret] = [$("user").value, $("secret").value];
      const bytes = new TextEncoder().encode(`${user}:${secret}`);
      authorization = user ? `Basic ${btoa(String.fromCharCode(...bytes))}` : `Bearer ${secret}`;
      try {
        if (await isSignedIn()) return done();
        setText($("sign-in-error"), "The server does not accept this.");
      } catch (error) {
        setText($("sign-in-error"), error.message);
      }
    };
  });
  sessionStorage.setItem(KEY, authorization);
  $("secret").value = "";
  setText($("sign-in-error"), "");
}

async function start() {
  let reading = false;
  for (;;) {
    try {
      if (!await isSignedIn()) await signIn();
      $("sign-in").hidden = true;
      $("main").hidden = false;
      $("sign-out").hidden = !authorization;
      if (!reading) {
        reading = true;
        readLocks();
        readSlowLog();
        readFeeds();
      }
      events.length = 0;
      await follow();
    } catch (error) {
      connection(`no connection: ${error.message}`, "bad");
      showVerdict({ level: "bad", text: "Unknown: this node does not answer. The page shows its last state." });
      await sleep(2000);
    }
  }
}

$("sign-out").addEventListener("click", () => {
  sessionStorage.removeItem(KEY);
  location.reload();
});
$("filter").addEventListener("submit", (event) => event.preventDefault());
$("search").addEventListener("input", () => { shown = ROWS_FIRST; showLocks(); });
$("db").addEventListener("change", () => { locks = new Map(); opened.clear(); showLocks(); });
$("more").addEventListener("click", () => { shown += ROWS_STEP; showLocks(); });
start();

// The sections of facts: this node, the autopilot, the backup and the popped jobs.
import { byId, setText, showFacts, showList } from "./console-elements.js";
import { duration, number, size, time } from "./console-text.js";
import { severalGroups } from "./console-verdict.js";

/** @import { Fact } from "./console-elements.js" */
/** @import { Autopilot, Backup, Raft, Status } from "./types" */

const AUTOPILOT_HINTS = {
  on: "",
  off: "Members are replaced and groups are spread only by command. The directive raft-peers turns the autopilot on.",
  paused: "Lost members are not replaced until RAFT.AUTOPILOT RESUME.",
};

/**
 * @param {Raft} raft
 * @returns {Fact[]}
 */
function raftFacts(raft) {
  if (raft.removed) return [["Role", "removed", false]];
  /** @type {Fact[]} */
  const facts = [];
  const groups = severalGroups(raft);
  if (groups.length) {
    const up = groups.filter((group) => group.quorum).length;
    facts.push(["Groups with a quorum", `${up} of ${groups.length}`, up === groups.length]);
    const crossings = raft.crossings.map(([prefix, count]) => `${prefix}\u00a0(${number(count)})`);
    if (crossings.length) facts.push(["Prefixes across groups", crossings.join(", ")]);
  }
  facts.push(
    ["Role", raft.role],
    ["Leader", raft.quorum ? `node ${raft.leader}, ${raft.leader_addr}` : "none with a majority", raft.quorum],
    ["Term", number(raft.term)],
    ["Quorum", raft.quorum ? "yes" : "no", raft.quorum],
    ["New leaders in 24 h", number(raft.leader_changes_24h)],
    ["Log", `${number(raft.log_entries)} entries, ${size(raft.log_bytes)}`],
    ["Snapshot", size(raft.snapshot_bytes)],
  );
  if (raft.preferred_zone) facts.push(["Preferred zone", `${raft.preferred_zone}: ${raft.preferred_zone_state}`, raft.preferred_zone_state === "met"]);
  if (raft.error) facts.push(["Error", raft.error, false]);
  if (raft.held_entry) facts.push(["Held at entry", `${raft.held_entry}: ${raft.held_command}`, false]);
  return facts;
}

/**
 * @param {Status} status
 * @returns {Fact[]}
 */
function nodeFacts(status) {
  const { raft, memory, locks, disk, refused } = status;
  /** @type {Fact[]} */
  const facts = [["Ready", status.ready ? "yes" : `no: ${status.reason}`, status.ready]];
  if (raft) facts.push(...raftFacts(raft));
  const syncs = raft?.log ?? status.journal;
  if (syncs) facts.push(["Sync, p50 / p99", `${syncs.sync_p50_ms ?? "?"} / ${syncs.sync_p99_ms ?? "?"} ms`]);
  facts.push(
    ["Quarantine of locks", locks.quarantine_left_ms ? duration(locks.quarantine_left_ms) : "none", !locks.quarantine_left_ms],
    ["Refused commands", number(refused.count)],
    ["Last refused command", refused.last ? `${time(refused.last.unix_ms)}: ${refused.last.error}` : "none"],
    ["Memory", `${size(memory.used)}${memory.max ? ` of ${size(memory.max)}` : ""}, peak ${size(memory.peak)}, resident ${size(memory.rss)}`],
    ["Disk free", disk ? `${size(disk.free)} of ${size(disk.total)}` : "?"],
    ["Clients", number(status.clients)],
    ["Commands per second", number(status.ops_per_s)],
    ["Up for", duration(status.uptime_s * 1000)],
    ["Locks granted / expired / broken", `${number(locks.granted)} / ${number(locks.expired)} / ${number(locks.broken)}`],
  );
  return facts;
}

/** @param {Autopilot} [autopilot] */
function showAutopilot(autopilot) {
  byId("autopilot-section").hidden = !autopilot;
  if (!autopilot) return;
  const { state, waits_for: waits, actions } = autopilot;
  setText(byId("autopilot-state"), state === "on" && waits.length ? "on, waiting" : state);
  setText(byId("autopilot-hint"), AUTOPILOT_HINTS[state]);
  byId("autopilot-lists").hidden = state === "off";
  showList(byId("autopilot-waits"), waits);
  showList(byId("autopilot-actions"), actions.map((action) => `${time(action.unix_s * 1000)}: ${action.text}`));
}

/** @param {?Backup} backup */
function showBackup(backup) {
  byId("backup-section").hidden = !backup;
  if (!backup) return;
  const age = backup.age_s === null ? "none yet" : `${duration(backup.age_s * 1000)} old`;
  setText(byId("backup-state"), backup.error ? `failing, ${age}` : age);
  byId("backup-state").className = backup.error ? "bad" : "";
  showFacts(byId("backup"), [
    ["URL", backup.url],
    ["Branch", String(backup.branch ?? "unknown")],
    ["Error", backup.error ?? "none", !backup.error],
  ]);
}

/** @param {Status} status */
function showJobs({ jobs, raft }) {
  byId("jobs-section").hidden = !raft && !jobs.inactive;
  setText(byId("jobs-state"), `redelivery ${jobs.redelivery}`);
  byId("jobs-state").className = jobs.inactive ? "bad" : "";
  byId("jobs-hint").hidden = !raft || !jobs.uncovered_blocking_pops;
  showFacts(byId("jobs"), [
    ["Covered pops", number(jobs.covered_pops)],
    ["Uncovered blocking pops", number(jobs.uncovered_blocking_pops)],
    ["Unconfirmed jobs", number(jobs.unconfirmed)],
    ["Returned jobs", number(jobs.returned)],
  ]);
}

/** @param {Status} status */
export function showNode(status) {
  const { raft, port, version } = status;
  setText(byId("node"), `${raft?.id ? `node ${raft.id}, ` : ""}port ${port}, version ${version}`);
  showFacts(byId("facts"), nodeFacts(status));
  showAutopilot(raft?.autopilot);
  showBackup(status.backup);
  showJobs(status);
}

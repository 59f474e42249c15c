// The verdict on the health of the server or its cluster. It only judges a status, and shows nothing.
import { named, sentence } from "./console-text.js";

/** @import { Group, Raft, Status, Verdict } from "./types" */

/** The verdict warns if less than this share of the disk or of maxmemory is free. */
const FREE_MIN = 0.05;
const REMOVED = "this node was removed from its cluster";

/**
 * The groups of a cluster that has several; otherwise none.
 * @param {?Raft} raft
 * @returns {Group[]}
 */
export const severalGroups = (raft) => (raft?.groups && raft.groups.length > 1 ? raft.groups : []);

/**
 * What has exactly a majority left: "the cluster", some of its groups, or nothing.
 * @param {?Raft} raft
 * @returns {string}
 */
function withoutReserve(raft) {
  // A cluster of one node was never meant to survive a failure.
  if (!raft || raft.members.length < 2) return "";
  const answering = raft.members.filter((member) => !member.lost).map((member) => member.id);
  /** @type {(voters: number[]) => boolean} */
  const hasBareMajority = (voters) => voters.filter((id) => answering.includes(id)).length === Math.floor(voters.length / 2) + 1;
  const voters = raft.members.filter((member) => member.voter).map((member) => member.id);
  if (raft.quorum && hasBareMajority(voters)) return "the cluster";
  const groups = severalGroups(raft).filter((group) => group.quorum && hasBareMajority(group.voters));
  return groups.length ? named("group", groups) : "";
}

/**
 * What keeps clients from being served now.
 * @param {Status} status
 * @returns {unknown[]}
 */
function outagesOf({ ready, reason, write_error, raft }) {
  const groups = severalGroups(raft);
  const down = groups.filter((group) => !group.quorum);
  const stopped = groups.filter((group) => group.replica?.error || group.replica?.held_entry);
  return [
    !ready && `this node is not ready: ${reason}`,
    write_error && `this node refuses writes (${write_error})`,
    down.length && `no leader with a majority in ${named("group", down)}`,
    raft?.error,
    stopped.length && `this node has stopped applying ${named("group", stopped)}`,
  ].filter(Boolean);
}

/**
 * What needs the operator although clients are served.
 * @param {Status} status
 * @returns {unknown[]}
 */
function risksOf({ raft, replica_link, memory, disk, locks, jobs, backup, last_panic, deleted_files, wrong_clock }) {
  const lost = raft?.members.filter((member) => member.lost) ?? [];
  const fragile = withoutReserve(raft);
  const differing = raft?.differing_settings.map(({ name }) => name) ?? [];
  return [
    deleted_files,
    wrong_clock,
    lost.length && `no answer from ${named("node", lost)}`,
    fragile && `one more failure stops ${fragile}`,
    replica_link?.up === false && `the link to the source is not up${replica_link.failure ? ` (${replica_link.failure})` : ""}`,
    differing.length && `the members differ in ${differing.join(", ")}`,
    locks.quarantine_left_ms && `locks that may be held are refused for another ${Math.ceil(locks.quarantine_left_ms / 1000)} s (quarantine)`,
    jobs.inactive && `redeliver-keys cannot act (${jobs.redelivery})`,
    memory.max && memory.counted > (1 - FREE_MIN) * memory.max && "memory is at maxmemory",
    disk && disk.free < FREE_MIN * disk.total && "the disk is nearly full",
    backup?.error ? "the backup is failing" : backup?.age_s === null && "the backup has nothing to restore yet",
    last_panic && "a task of this node has panicked (see its log, and restart it)",
    raft?.autopilot.state === "paused" && "the autopilot is paused",
  ].filter(Boolean);
}

/**
 * Who leads, in a cluster that has no outage.
 * @param {Raft} raft
 * @returns {string}
 */
function describeLeaders(raft) {
  const groups = severalGroups(raft);
  return groups.length ? `all ${groups.length} groups have a leader` : `node ${raft.leader} leads`;
}

/**
 * @param {Status} status
 * @returns {Verdict}
 */
function judgeHealth(status) {
  const outages = outagesOf(status);
  const risks = risksOf(status);
  if (outages.length) return { level: "bad", text: `Failing: ${[...outages, ...risks].join("; ")}.` };
  const { raft } = status;
  if (risks.length) return { level: "warn", text: `Degraded: ${risks.join("; ")}.${raft?.quorum ? ` ${sentence(describeLeaders(raft))}` : ""}` };
  if (!raft) return { level: "good", text: "Healthy: a single server, ready for clients." };
  const nodes = raft.members.length > 1 ? `all ${raft.members.length} nodes answer` : "a cluster of one node";
  return { level: "good", text: `Healthy: ${nodes}, and ${describeLeaders(raft)}.` };
}

/**
 * Why a read of the data would wait in vain; empty if it would not.
 * @param {Status} status
 * @returns {string}
 */
export function obstacleToReads({ raft }) {
  if (raft?.removed) return REMOVED;
  return raft && !raft.quorum ? "this node knows no leader with a majority" : "";
}

/**
 * A replica may be healthy and still refuse every write, so the verdict says that first.
 * @param {Status} status
 * @returns {Verdict}
 */
export function judge(status) {
  // All else that it knows of the cluster is out of date.
  if (status.raft?.removed) return { level: "bad", text: `Failing: ${REMOVED}. Stop it, or let it join anew, and open the console of a member.` };
  const health = judgeHealth(status);
  if (!status.replica_of) return health;
  const kind = status.read_only ? "read-only replica" : "replica";
  const replica = `This ${status.raft ? "cluster" : "server"} is a ${kind} of ${status.replica_of}, until a cut-over or REPLICAOF NO ONE.`;
  return { level: health.level === "bad" ? "bad" : "warn", text: `${replica} ${health.text}` };
}

// The members, groups and elections of a cluster, with the actions on them.
import { act, confirmed } from "./console-actions.js";
import { Refusal, explain, pause, readStatus, run } from "./console-api.js";
import { Rows, byId, fillRow, setText, showList } from "./console-elements.js";
import { duration, number, plain, time } from "./console-text.js";
import { may } from "./console-user.js";
import { severalGroups } from "./console-verdict.js";

/** @import { Notice } from "./console-actions.js" */
/** @import { Election, Group, Member, Raft } from "./types" */

/** After a hand-over that has failed, the page waits this long for the end of an election. */
const ELECTION_MAX_MS = 5000;
const ELECTION_POLL_MS = 200;

const memberRows = new Rows(byId("members"));
const groupRows = new Rows(byId("groups"));

/** @type {(member: Member) => string} */
const nameOf = (member) => `node ${member.id} at ${member.addr}`;

/**
 * The node that leads a group once any election is over; `null` if that is not known in time.
 * @param {number} groupId
 * @returns {Promise<?number>}
 */
async function leaderOf(groupId) {
  for (const end = performance.now() + ELECTION_MAX_MS; performance.now() < end; await pause(ELECTION_POLL_MS)) {
    const raft = (await readStatus().catch(() => null))?.raft ?? null;
    const group = severalGroups(raft).find(({ id }) => id === groupId) ?? raft;
    if (group?.quorum) return group.leader;
  }
  return null;
}

/**
 * Runs a command that hands a group over. Even one that fails may have cost the leader its place, so the notice says who leads.
 * @param {(string | number)[]} command
 * @param {{group: number, node: number, name: string, leads: string}} target `leads` is the verb, with the group if there are several.
 * @returns {Promise<Notice>}
 */
async function transferLeadership(command, { group, node, name, leads }) {
  try {
    await run(command);
  } catch (error) {
    const leader = error instanceof Refusal ? await leaderOf(group) : null;
    if (leader === null) throw error;
    if (leader !== node) return { level: "warn", text: `node ${leader} ${leads} now, not ${name}: ${explain(error)}` };
  }
  return { level: "good", text: `${name} ${leads} now` };
}

/** @param {Member} member */
async function handOver(member) {
  const name = nameOf(member);
  if (!await confirmed({ title: "Hand leadership over", text: `To ${name}. Clients wait for a moment.`, word: String(member.id) })) return;
  const target = { group: 0, node: member.id, name, leads: "leads" };
  await act(`Handing leadership over to ${name}`, () => transferLeadership(["RAFT.TRANSFER_LEADER", member.id], target));
}

/**
 * @param {Member} member
 * @param {Raft} raft
 */
async function remove(member, raft) {
  const name = nameOf(member);
  const votersLeft = raft.members.filter((other) => other.voter && other !== member).length;
  const text = [
    severalGroups(raft).length && "Its groups are first copied to other nodes. That goes on even if this page stops waiting.",
    `The cluster forgets ${name}.`,
    raft.autopilot.state === "off" ? "It needs an empty directory to join again." : "Stop it afterwards: if it restarts, it joins again.",
    raft.members.length <= 3 && votersLeft > 0 && "After that, one more failure stops the cluster.",
  ].filter(Boolean).join(" ");
  if (!await confirmed({ title: "Remove a member", text, word: member.addr })) return;
  await act(`Removing ${name}`, async () => {
    await run(["RAFT.NODE", "REMOVE", member.id]);
    return { level: "good", text: `${name} was removed` };
  });
}

/**
 * @param {number} group
 * @param {number} node
 */
async function handGroupOver(group, node) {
  const text = `To node ${node}. Clients of this group wait for a moment.`;
  if (!await confirmed({ title: `Hand group ${group} over`, text, word: String(node) })) return;
  const target = { group, node, name: `node ${node}`, leads: `leads group ${group}` };
  await act(`Handing group ${group} over to node ${node}`, () => transferLeadership(["RAFT.GROUP", "TRANSFER", group, node], target));
}

/**
 * @param {Member} member
 * @param {Raft} raft
 * @returns {HTMLTableRowElement}
 */
function memberRow(member, raft) {
  const groups = severalGroups(raft);
  const held = groups.filter((group) => [...group.voters, ...group.learners].includes(member.id));
  const led = held.filter((group) => group.quorum && group.leader === member.id);
  const contact = member.lost && member.last_contact_ms === null ? "none since the start" : duration(member.last_contact_ms);
  const cells = [
    { label: "Id", text: String(member.id) },
    { label: "Address", text: member.addr },
    { label: "Zone", text: plain(member.zone) || "none", isHidden: !raft.members.some((other) => other.zone) },
    { label: "Role", text: member.role === "leader" && !raft.quorum ? "last known leader" : member.role },
    { label: "Last contact", text: [contact, member.lost && "lost"].filter(Boolean).join(": "), isBad: member.lost },
    { label: "Lag", text: member.lag === null ? "?" : `${number(member.lag)} entries` },
    { label: "Groups", text: `holds ${held.length}, leads ${led.length}`, isHidden: !groups.length },
  ];
  const transfer = {
    text: "Hand over",
    label: `Hand leadership over to ${nameOf(member)}`,
    press: () => handOver(member),
    isDisabled: member.role !== "follower" || member.lost || !raft.quorum || !may("RAFT.TRANSFER_LEADER"),
  };
  const removal = {
    text: "Remove",
    label: `Remove ${nameOf(member)}`,
    press: () => remove(member, raft),
    isDangerous: true,
    isDisabled: !may("RAFT.NODE REMOVE"),
  };
  const row = memberRows.get(String(member.id));
  // With several groups, each is handed over in its own row.
  fillRow(row, cells, groups.length ? [removal] : [transfer, removal]);
  return row;
}

/**
 * @param {Group} group
 * @param {Member[]} members
 * @returns {HTMLTableRowElement}
 */
function groupRow(group, members) {
  const { replica, voters } = group;
  /** @type {(id: number) => boolean} */
  const isLost = (id) => members.some((member) => member.id === id && member.lost);
  /** @type {(ids: number[]) => string} */
  const nodes = (ids) => ids.map((id) => `${id}${isLost(id) ? " (lost)" : ""}`).join(", ") || "none";
  const fault = replica?.held_entry ? `held at entry ${replica.held_entry}: ${replica.held_command}` : replica?.error;
  const state = replica ? `${replica.role}, at entry ${number(replica.applied_index)}` : "no replica";
  const cells = [
    { label: "Group", text: String(group.id) },
    { label: "Slots", text: `${group.first_slot}-${group.last_slot}` },
    { label: "Leader", text: group.quorum ? `node ${group.leader}` : "none" },
    { label: "Voters", text: nodes(voters), isBad: voters.some(isLost) },
    { label: "Learners", text: nodes(group.learners) },
    { label: "Quorum", text: group.quorum ? "yes" : "no", isBad: !group.quorum },
    { label: "On this node", text: fault || state, isBad: Boolean(fault) },
  ];
  const buttons = voters.map((id) => ({
    text: String(id),
    label: `Hand group ${group.id} over to node ${id}`,
    press: () => handGroupOver(group.id, id),
    isDisabled: !group.quorum || id === group.leader || isLost(id) || !may("RAFT.GROUP TRANSFER"),
  }));
  const row = groupRows.get(String(group.id));
  fillRow(row, cells, buttons, "Hand over to");
  return row;
}

/**
 * @param {Election} election
 * @returns {string}
 */
function describeElection({ unix_s, is_dated, leader, took_ms, is_lower_bound }) {
  if (!is_dated) return `At an unknown time: node ${leader} leads`;
  const news = `${time(unix_s * 1000)}: node ${leader} leads`;
  // A lower bound below a second says nothing, and would suggest that nobody had to wait.
  if (is_lower_bound && took_ms < 1000) return news;
  return `${news}, after ${is_lower_bound ? "at least " : ""}${duration(took_ms)} without a leader`;
}

/** @param {?Raft} raft */
export function showCluster(raft) {
  const groups = severalGroups(raft);
  byId("members-section").hidden = byId("elections-section").hidden = !raft;
  byId("groups-section").hidden = byId("member-groups").hidden = !groups.length;
  if (!raft) return;
  byId("member-zone").hidden = !raft.members.some((member) => member.zone);
  setText(byId("members-count"), String(raft.members.length));
  setText(byId("groups-count"), String(groups.length));
  memberRows.arrange(raft.members.map((member) => memberRow(member, raft)));
  groupRows.arrange(groups.map((group) => groupRow(group, raft.members)));
  showList(byId("elections"), raft.elections.map(describeElection));
}

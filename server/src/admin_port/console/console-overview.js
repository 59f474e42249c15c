// The console's overview: the hints below the verdict, the drawing of the nodes, and the plots.
// It only shows what it is given, and sends no request.
import { byId, setText, showList } from "./console-elements.js";
import { sentence } from "./console-text.js";
import { severalGroups } from "./console-verdict.js";

/** @import { Raft, Status, Timings } from "./types" */

const SVG = "http://www.w3.org/2000/svg";
/** How far back the plots reach. */
const WINDOW_MS = 5 * 60 * 1000;
/** While the page has less history than this, the plots show this much. */
const WINDOW_MIN_MS = 30 * 1000;
/** Two samples further apart than this are not joined by a line. */
const GAP_MS = 10 * 1000;
/** The coordinates of a plot. */
const PLOT = { width: 300, height: 40 };

// ---- Hints ----

/**
 * Lists the settings on which the members differ, each with its values and its remedy.
 * @param {?Raft} raft
 */
function showDifferences(raft) {
  const texts = raft?.differing_settings.map(({ text }) => sentence(text)) ?? [];
  byId("differences").hidden = !texts.length;
  showList(byId("differences"), texts);
}

/**
 * Says which followers have clients, and how to move those; empty if there are none.
 * @param {?Raft} raft
 * @returns {string}
 */
function describeFollowerClients(raft) {
  // With several groups, no node leads for all keys.
  if (!raft?.quorum || severalGroups(raft).length) return "";
  const followers = raft.members.filter((member) => member.id !== raft.leader && member.clients);
  if (!followers.length) return "";
  const counts = followers.map(({ id, addr, clients }) => `${clients} at node ${id} (${addr})`).join(", ");
  const which = followers.length > 1 ? "those nodes, one at a time" : "that node";
  let advice = `If they come through HAProxy, restart ${which}, and they reconnect to the leader.`;
  if (!["off", "met"].includes(raft.preferred_zone_state ?? "off")) advice = "Leave them until the preferred zone leads.";
  // A restart could cost the majority now.
  if (raft.members.filter((member) => member.voter).length === 2) advice = "Leave them until the cluster has three voters.";
  if (raft.members.some((member) => member.lost)) advice = "Leave them until all nodes answer.";
  return `Clients of a follower pay an extra round trip: ${counts}. ${advice}`;
}

// ---- Nodes ----

/**
 * Appends an SVG element to `parent`.
 * @param {Element} parent
 * @param {string} name
 * @param {Record<string, string | number>} attributes
 * @param {string} [text]
 * @returns {SVGElement}
 */
function draw(parent, name, attributes, text) {
  const made = parent.appendChild(document.createElementNS(SVG, name));
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, String(value));
  if (text) made.textContent = text;
  return made;
}

/**
 * Draws the nodes on a ring, with a line from each leader to the others.
 * @param {Raft} raft
 */
function drawNodes(raft) {
  const groups = severalGroups(raft);
  const nodes = raft.members.map((member, at, all) => {
    const angle = (2 * Math.PI * at) / all.length;
    const led = groups.filter((group) => group.quorum && group.leader === member.id).length;
    const leads = groups.length ? led > 0 : raft.quorum && raft.leader === member.id;
    let role = member.role === "leader" && !leads ? "no majority" : member.role;
    if (groups.length) role = `leads ${led} of ${groups.length}`;
    if (member.lost) role = "lost";
    const addr = member.zone ? `${member.addr} in ${member.zone}` : member.addr;
    return { ...member, addr, role, leads, x: Math.round(150 + 115 * Math.sin(angle)), y: Math.round(90 - 56 * Math.cos(angle)) };
  });
  const picture = byId("nodes");
  const description = nodes.map(({ id, addr, role }) => `node ${id} at ${addr}: ${role}`).join("; ");
  if (picture.getAttribute("aria-label") === description) return;
  picture.setAttribute("aria-label", description);
  picture.setAttribute("viewBox", `0 0 300 ${Math.max(...nodes.map((node) => node.y), 0) + 38}`);
  picture.replaceChildren();
  for (const leader of nodes.filter((node) => node.leads)) {
    for (const other of nodes.filter((node) => node !== leader)) {
      draw(picture, "line", { x1: leader.x, y1: leader.y, x2: other.x, y2: other.y, class: other.lost ? "lost" : "" });
    }
  }
  const radius = nodes.length > 8 ? 11 : 17;
  for (const { id, addr, role, leads, lost, x, y } of nodes) {
    const node = draw(picture, "g", { class: lost ? "lost" : leads ? "leads" : "" });
    draw(node, "title", {}, addr);
    draw(node, "circle", { cx: x, cy: y, r: radius });
    draw(node, "text", { x, y: y + 5, class: "id" }, String(id));
    draw(node, "text", { x, y: y < 60 ? y - radius - 5 : y + radius + 13, class: "role" }, role);
  }
}

// ---- Plots ----

/** @type {Map<string, {at: number, value: number}[]>} */
const series = new Map();

/**
 * Adds a sample to the plot in the figure `id`, and redraws it.
 * @param {string} id
 * @param {?number} value `null` if there was nothing to measure.
 * @param {string} [unit]
 */
function plot(id, value, unit = "") {
  const now = performance.now();
  const samples = (series.get(id) ?? []).filter(({ at }) => now - at <= WINDOW_MS);
  if (value !== null) samples.push({ at: now, value });
  series.set(id, samples);
  const span = Math.max(WINDOW_MIN_MS, now - (samples[0]?.at ?? now));
  const peak = Math.max(0, ...samples.map((sample) => sample.value));
  const path = samples.map(({ at, value: height }, index) => {
    const x = (PLOT.width * (1 - (now - at) / span)).toFixed(1);
    const y = (PLOT.height - 2 - (peak && (PLOT.height - 4) * (height / peak))).toFixed(1);
    // A line of no length shows a lone sample as a dot.
    return index && at - samples[index - 1].at <= GAP_MS ? `L${x} ${y}` : `M${x} ${y}h0`;
  });
  /** @type {(amount: number) => string} */
  const shown = (amount) => amount.toLocaleString("en", amount < 100 ? { maximumSignificantDigits: 2 } : { maximumFractionDigits: 0 }) + unit;
  const figure = byId(id);
  /** @type {(selector: string) => Element} */
  const part = (selector) => /** @type {Element} */ (figure.querySelector(selector));
  part("path").setAttribute("d", path.join(""));
  part("b").textContent = value === null ? "idle" : shown(value);
  const reach = span < 90000 ? `${Math.round(span / 1000)} s` : `${Math.round(span / 60000)} min`;
  part("small").textContent = `peak ${shown(peak)} in ${reach}`;
}

/** @type {{title: string, timings: Timings} | undefined} */
let lastCommits;

/**
 * Plots the mean, since the last status, of what this node measures of a commit: on a leader the time
 * from proposal to outcome, on a follower the wait for the leader, on a single server the journal's sync.
 * @param {Status} status
 */
function plotCommits({ raft, journal }) {
  let now = journal ? { title: "Journal sync time", timings: journal.timings } : undefined;
  if (raft) {
    const leads = [raft, ...severalGroups(raft)].some((group) => group.leader === raft.id);
    now = leads ? { title: "Commit time", timings: raft.commits } : { title: "Wait for the leader", timings: raft.forwards };
  }
  byId("plot-commits").hidden = !now;
  if (now && now.title === lastCommits?.title) {
    const count = now.timings.count - lastCommits.timings.count;
    plot("plot-commits", count > 0 ? (now.timings.sum_ms - lastCommits.timings.sum_ms) / count : null, "\u00a0ms");
  } else if (now) {
    series.delete("plot-commits");
    byId("commits-title").textContent = now.title;
  }
  lastCommits = now;
}

/** @param {Status} status */
export function showOverview(status) {
  showDifferences(status.raft);
  setText(byId("follower-clients"), describeFollowerClients(status.raft));
  byId("nodes-section").hidden = !status.raft?.members.length;
  if (status.raft) drawNodes(status.raft);
  plot("plot-commands", status.ops_per_s);
  plotCommits(status);
  plot("plot-waiters", status.locks.waiting);
}

// The console's overview: the verdict on the cluster's health, the drawing of its nodes, and the plots.
// It only shows what it is given, and sends no request.

/**
 * @typedef {{id: number, addr: string, zone: string, role: string, lost: boolean, clients: ?number}} Member
 * @typedef {{error: ?string, held_entry: ?number}} Replica
 * @typedef {{id: number, leader: ?number, quorum: boolean, replica: ?Replica}} Group
 * @typedef {{count: number, sum_ms: number}} Timings
 * @typedef {object} Jobs
 * @property {string} redelivery
 * @property {boolean} inactive
 * @property {number} covered_pops
 * @property {number} uncovered_blocking_pops
 * @property {number} unconfirmed
 * @property {number} returned
 * @typedef {object} Raft
 * @property {number} id
 * @property {?number} leader
 * @property {boolean} quorum
 * @property {?string} error
 * @property {Member[]} members
 * @property {{name: string, text: string}[]} differing_settings
 * @property {?string} preferred_zone_state
 * @property {?Group[]} groups
 * @property {{state: "off" | "on" | "paused"}} autopilot
 * @property {Timings} commits
 * @property {Timings} forwards
 * @typedef {object} Status What `/status` answers, as far as it is used here.
 * @property {boolean} ready
 * @property {?string} reason
 * @property {?string} replica_of
 * @property {boolean} read_only
 * @property {number} ops_per_s
 * @property {{used: number, counted: number, max: number}} memory
 * @property {?{free: number, total: number}} disk
 * @property {{quarantine_left_ms: number, waiting: number}} locks
 * @property {Jobs} jobs
 * @property {?{timings: Timings}} journal
 * @property {?{error: ?string, age_s: ?number}} backup
 * @property {?string} last_panic
 * @property {?string} deleted_files
 * @property {?string} wrong_clock
 * @property {?Raft} raft
 * @typedef {{level: "good" | "warn" | "bad", text: string}} Verdict
 */

const SVG = "http://www.w3.org/2000/svg";
/** How far back the plots reach. */
const WINDOW_MS = 5 * 60 * 1000;
/** While the page has less history than this, the plots show this much. */
const WINDOW_MIN_MS = 30 * 1000;
/** Two samples further apart than this are not joined by a line. */
const GAP_MS = 10 * 1000;
/** The verdict warns if less than this share of the disk or of maxmemory is free. */
const FREE_MIN = 0.05;
/** The coordinates of a plot. */
const PLOT = { width: 300, height: 40 };

/**
 * @param {string} id
 * @returns {HTMLElement}
 */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/**
 * "node 2", or "nodes 2, 3".
 * @param {string} noun
 * @param {{id: number}[]} items
 * @returns {string}
 */
const named = (noun, items) => `${noun}${items.length > 1 ? "s" : ""} ${items.map((item) => item.id).join(", ")}`;

/**
 * The groups of a cluster that has several; otherwise none.
 * @param {?Raft} raft
 * @returns {Group[]}
 */
export const severalGroups = (raft) => (raft?.groups && raft.groups.length > 1 ? raft.groups : []);

// ---- Verdict ----

/**
 * @param {Status} status
 * @returns {Verdict}
 */
function judge({ ready, reason, raft, memory, disk, locks, jobs, backup, last_panic, deleted_files, wrong_clock }) {
  const groups = severalGroups(raft);
  const down = groups.filter((group) => !group.quorum);
  const stopped = groups.filter((group) => group.replica?.error || group.replica?.held_entry);
  const lost = raft?.members.filter((member) => member.lost) ?? [];
  const differing = raft?.differing_settings.map(({ name }) => name) ?? [];
  const outages = [
    !ready && `this node is not ready: ${reason}`,
    down.length && `no leader with a majority in ${named("group", down)}`,
    raft?.error,
    stopped.length && `this node has stopped applying ${named("group", stopped)}`,
  ].filter(Boolean);
  const risks = [
    deleted_files,
    wrong_clock,
    lost.length && `no answer from ${named("node", lost)}`,
    differing.length && `the members differ in ${differing.join(", ")}`,
    locks.quarantine_left_ms && `locks that may be held are refused for another ${Math.ceil(locks.quarantine_left_ms / 1000)} s (quarantine)`,
    jobs.inactive && `redeliver-keys cannot act (${jobs.redelivery})`,
    memory.max && memory.counted > (1 - FREE_MIN) * memory.max && "memory is at maxmemory",
    disk && disk.free < FREE_MIN * disk.total && "the disk is nearly full",
    backup?.error ? "the backup is failing" : backup?.age_s === null && "the backup has nothing to restore yet",
    last_panic && "a task of this node has panicked (see its log, and restart it)",
    raft?.autopilot.state === "paused" && "the autopilot is paused",
  ].filter(Boolean);
  if (outages.length) return { level: "bad", text: `Failing: ${[...outages, ...risks].join("; ")}.` };
  if (risks.length) return { level: "warn", text: `Degraded: ${risks.join("; ")}.` };
  if (!raft) return { level: "good", text: "Healthy: a single server, ready for clients." };
  const nodes = raft.members.length > 1 ? `all ${raft.members.length} nodes answer` : "a cluster of one node";
  const leaders = groups.length ? `all ${groups.length} groups have a leader` : `node ${raft.leader} leads`;
  return { level: "good", text: `Healthy: ${nodes}, and ${leaders}.` };
}

/**
 * A replica may be healthy and still refuse every write, so the verdict says that first.
 * @param {Verdict} verdict
 * @param {Status} status
 * @returns {Verdict}
 */
function withReplication(verdict, { replica_of, read_only, raft }) {
  if (!replica_of) return verdict;
  const kind = read_only ? "read-only replica" : "replica";
  const replica = `This ${raft ? "cluster" : "server"} is a ${kind} of ${replica_of}, until a cut-over or REPLICAOF NO ONE.`;
  return { level: verdict.level === "bad" ? "bad" : "warn", text: `${replica} ${verdict.text}` };
}

/** @param {Verdict} verdict */
export function showVerdict({ level, text }) {
  const place = byId("verdict");
  place.className = level;
  // Screen readers announce every change.
  if (place.textContent !== text) place.textContent = text;
}

/**
 * Lists the settings on which the members differ, each with its values and its remedy.
 * @param {?Raft} raft
 */
function showDifferences(raft) {
  const texts = raft?.differing_settings.map(({ text }) => `${text[0].toUpperCase()}${text.slice(1)}.`) ?? [];
  const list = byId("differences");
  list.hidden = !texts.length;
  if (list.textContent === texts.join("")) return;
  list.replaceChildren(...texts.map((textContent) => Object.assign(document.createElement("li"), { textContent })));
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
  if (raft.members.some((member) => member.lost)) advice = "Leave them until all nodes answer.";
  return `Clients of a follower pay an extra round trip: ${counts}. ${advice}`;
}

/** @param {?Raft} raft */
function showFollowerClients(raft) {
  const text = describeFollowerClients(raft);
  const place = byId("follower-clients");
  place.hidden = !text;
  if (place.textContent !== text) place.textContent = text;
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
  showVerdict(withReplication(judge(status), status));
  showDifferences(status.raft);
  showFollowerClients(status.raft);
  byId("nodes-section").hidden = !status.raft?.members.length;
  if (status.raft) drawNodes(status.raft);
  plot("plot-commands", status.ops_per_s);
  plotCommits(status);
  plot("plot-waiters", status.locks.waiting);
}

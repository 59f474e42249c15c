// The busiest clients and commands of the server or of its whole cluster.
import { readLoad } from "./console-api.js";
import { Rows, byId, fillRow, setText } from "./console-elements.js";
import { named, number, plain, size } from "./console-text.js";
import { denial, may } from "./console-user.js";
import { Watch } from "./console-watch.js";

/** @import { BusyClient, BusyCommand, Load } from "./types" */

const PAUSE_MS = 2000;

const section = /** @type {HTMLDetailsElement} */ (byId("load-section"));
const clientRows = new Rows(byId("busy-clients"));
const commandRows = new Rows(byId("busy-commands"));

/**
 * @param {BusyClient} client
 * @returns {HTMLTableRowElement}
 */
function clientRow({ node, id, addr, name, library, user, commands_per_s, bytes_in_per_s, bytes_out_per_s }) {
  const row = clientRows.get(`${node} ${id}`);
  fillRow(row, [
    { label: "Client", text: `${plain(addr)} ${plain(name)}`.trim(), note: [`id ${id}`, node && `at node ${node}`, plain(library)].filter(Boolean).join(", ") },
    { label: "User", text: plain(user) },
    { label: "Commands/s", text: number(commands_per_s) },
    { label: "In/s", text: size(bytes_in_per_s) },
    { label: "Out/s", text: size(bytes_out_per_s) },
  ]);
  return row;
}

/**
 * @param {BusyCommand} command
 * @returns {HTMLTableRowElement}
 */
function commandRow({ name, calls_per_s, us_per_s }) {
  const row = commandRows.get(name);
  fillRow(row, [
    { label: "Command", text: name.replace("|", " ").toUpperCase() },
    { label: "Calls/s", text: number(calls_per_s) },
    { label: "Time/s", text: `${number(us_per_s / 1000)} ms` },
  ]);
  return row;
}

/**
 * What the tables cannot show.
 * @param {Load} load
 * @returns {string}
 */
function describeGaps({ clients, commands, missing_nodes }) {
  return [
    missing_nodes.length && `This lacks ${named("node", missing_nodes.map((id) => ({ id })))}: no answer, or an older release.`,
    !clients && denial("CLIENT LIST"),
    !commands.length && "No command ran.",
  ].filter(Boolean).join(" ");
}

/** @param {Load} [load] */
function showLoad(load) {
  setText(byId("load-gaps"), load ? describeGaps(load) : "");
  clientRows.arrange(load?.clients?.map(clientRow) ?? []);
  commandRows.arrange(load?.commands.map(commandRow) ?? []);
}

export const loadWatch = new Watch({
  name: "load",
  sections: ["load-section"],
  pauseMs: PAUSE_MS,
  // A reading makes every member look at all its clients, so none is made for a folded section.
  read: async (signal) => showLoad(section.open && may("INFO") ? await readLoad(signal) : undefined),
  clear: showLoad,
});

section.ontoggle = () => loadWatch.restart();

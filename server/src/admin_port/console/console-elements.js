// Updates lists and tables in place, so that the focus and a selection survive. Text is never parsed as HTML.
import { shortened } from "./console-text.js";

/** A longer fact gets a line of its own. */
const FACT_LEN_MAX = 60;

/** @type {(id: string) => HTMLElement} */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @type {(id: string) => HTMLInputElement} */
export const inputById = (id) => /** @type {HTMLInputElement} */ (byId(id));

/**
 * Leaves an unchanged text alone, because screen readers announce every change.
 * @param {Element} place
 * @param {string} text
 */
export function setText(place, text) {
  if (place.textContent !== text) place.textContent = text;
}

/**
 * Gives `parent` exactly `count` children with this tag, and returns them.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Element} parent
 * @param {Tag} tag
 * @param {number} count
 * @returns {HTMLElementTagNameMap[Tag][]}
 */
export function children(parent, tag, count) {
  while (parent.children.length > count) parent.lastElementChild?.remove();
  while (parent.children.length < count) parent.append(document.createElement(tag));
  return /** @type {HTMLElementTagNameMap[Tag][]} */ ([...parent.children]);
}

/**
 * @param {Element} list
 * @param {string[]} lines
 * @returns {HTMLLIElement[]}
 */
export function showList(list, lines) {
  const items = children(list, "li", lines.length);
  items.forEach((item, at) => setText(item, lines[at]));
  return items;
}

/** @typedef {[name: string, text: string, isGood?: boolean]} Fact */

/**
 * @param {Element} list
 * @param {Fact[]} facts
 */
export function showFacts(list, facts) {
  children(list, "div", facts.length).forEach((place, at) => {
    const [name, text, isGood = true] = facts[at];
    if (!place.children.length) place.append(document.createElement("dt"), document.createElement("dd"));
    place.className = text.length > FACT_LEN_MAX ? "wide" : "";
    setText(place.children[0], name);
    setText(place.children[1], text);
    place.children[1].className = isGood ? "" : "bad";
  });
}

/** The body of a table whose rows keep their elements for as long as their ids are shown. */
export class Rows {
  #body;
  /** @type {Map<string, HTMLTableRowElement>} */
  #byId = new Map();

  /** @param {HTMLElement} body */
  constructor(body) {
    this.#body = body;
  }

  /**
   * @param {string} id
   * @returns {HTMLTableRowElement}
   */
  get(id) {
    const row = this.#byId.get(id) ?? document.createElement("tr");
    this.#byId.set(id, row);
    return row;
  }

  /**
   * Shows these rows in this order, and forgets all others.
   * @param {HTMLTableRowElement[]} rows
   */
  arrange(rows) {
    const focused = document.activeElement;
    rows.forEach((row, at) => {
      if (this.#body.children[at] !== row) this.#body.insertBefore(row, this.#body.children[at] ?? null);
    });
    while (this.#body.children.length > rows.length) this.#body.lastElementChild?.remove();
    for (const [id, row] of this.#byId) if (!row.isConnected) this.#byId.delete(id);
    if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
  }
}

/**
 * @typedef {{label: string, text: string, note?: string, isBad?: boolean, isHidden?: boolean}} Cell
 * @typedef {{text: string, label: string, press: () => void, isDangerous?: boolean, isDisabled?: boolean}} Button
 */

/**
 * @param {HTMLTableCellElement} place
 * @param {Cell} cell
 */
function fillCell(place, { label, text, note = "", isBad, isHidden = false }) {
  const shown = shortened(text);
  if (!place.children.length) place.append(document.createElement("span"), document.createElement("small"));
  setText(place.children[0], shown);
  setText(place.children[1], note);
  place.dataset.label = label;
  place.title = shown === text ? "" : text;
  place.className = isBad ? "bad" : "";
  place.hidden = isHidden;
}

/**
 * Fills a row with cells, and a last cell with buttons if the table has those. Returns the buttons.
 * @param {HTMLTableRowElement} row
 * @param {Cell[]} cells
 * @param {Button[]} [buttons]
 * @param {string} [buttonsLabel]
 * @returns {HTMLButtonElement[]}
 */
export function fillRow(row, cells, buttons, buttonsLabel) {
  const places = children(row, "td", cells.length + (buttons ? 1 : 0));
  cells.forEach((cell, at) => fillCell(places[at], cell));
  if (!buttons) return [];
  const actions = places[cells.length];
  actions.className = "actions";
  if (buttonsLabel) actions.dataset.label = buttonsLabel;
  return children(actions, "button", buttons.length).map((button, at) => {
    const { text, label, press, isDangerous, isDisabled = false } = buttons[at];
    setText(button, text);
    button.setAttribute("aria-label", label);
    button.onclick = press;
    button.className = isDangerous ? "danger" : "";
    button.disabled = isDisabled;
    return button;
  });
}

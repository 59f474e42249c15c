// An operator's action: the dialog that confirms it, and the notice that says how it has ended.
import { Refusal, explain } from "./console-api.js";
import { byId, inputById, setText } from "./console-elements.js";

/** How long a notice stays at most, by its level. One that reports progress has no limit. */
const NOTICE_MS = { good: 10_000, warn: 30_000, bad: 30_000 };
/** A notice that is out of date still stays this long, so that it can be read. */
const READING_MS = 5000;

/** @typedef {{level: keyof typeof NOTICE_MS, text: string}} Notice */

let expiry = 0;
let shownAt = 0;
let isPending = false;

function hideNotice() {
  clearTimeout(expiry);
  byId("notice").hidden = true;
  setText(byId("notice-text"), "");
}

/**
 * @param {Notice | {level: "pending", text: string}} notice
 */
function showNotice({ level, text }) {
  clearTimeout(expiry);
  shownAt = performance.now();
  isPending = level === "pending";
  if (level !== "pending") expiry = window.setTimeout(hideNotice, NOTICE_MS[level]);
  byId("notice").className = level;
  byId("notice").hidden = false;
  byId("notice-close").onclick = hideNotice;
  setText(byId("notice-text"), text);
}

/** Called when the node has recovered. A notice of a failure would then contradict the verdict. */
export function outdateNotice() {
  if (isPending) return;
  clearTimeout(expiry);
  expiry = window.setTimeout(hideNotice, shownAt + READING_MS - performance.now());
}

/**
 * Asks to type `word`, and resolves to whether that was done.
 * @param {{title: string, text: string, word: string}} question
 * @returns {Promise<boolean>}
 */
export function confirmed({ title, text, word }) {
  setText(byId("confirm-title"), title);
  setText(byId("confirm-text"), text);
  setText(byId("confirm-word"), word);
  const dialog = /** @type {HTMLDialogElement} */ (byId("confirm"));
  const input = inputById("confirm-input");
  const yes = /** @type {HTMLButtonElement} */ (byId("confirm-yes"));
  input.value = "";
  yes.disabled = true;
  // Pasting, and the keyboard of a phone, add spaces. No word has one at either end.
  const isTyped = () => input.value.trim() === word;
  input.oninput = () => {
    yes.disabled = !isTyped();
  };
  // Enter must not press the first button, which is Cancel.
  input.onkeydown = (event) => {
    if (event.key !== "Enter") return;
    event.preventDefault();
    yes.click();
  };
  // The browser would give the focus back to the button, where a second Enter would open the dialog again. So its cell gets it.
  const opener = document.activeElement;
  const cell = opener?.closest("td");
  cell?.setAttribute("tabindex", "-1");
  cell?.focus({ preventScroll: true });
  dialog.returnValue = "no";
  dialog.showModal();
  input.focus();
  return new Promise((done) => {
    dialog.onclose = () => {
      const isConfirmed = dialog.returnValue === "yes" && isTyped();
      if (!isConfirmed && opener instanceof HTMLElement) opener.focus();
      done(isConfirmed);
    };
  });
}

/**
 * Performs an action, and says how it has ended.
 * @param {string} doing For example "Removing node 3".
 * @param {() => Promise<Notice>} perform
 * @returns {Promise<void>}
 */
export async function act(doing, perform) {
  // A node that hangs would run the request whenever it wakes up.
  if (document.body.classList.contains("stale")) {
    return showNotice({ level: "bad", text: `${doing} was not attempted, because this node does not answer.` });
  }
  showNotice({ level: "pending", text: `${doing}…` });
  try {
    showNotice(await perform());
  } catch (error) {
    const end = error instanceof Refusal ? "failed" : "has an unknown outcome";
    showNotice({ level: "bad", text: `${doing} ${end}: ${explain(error)}` });
  }
}

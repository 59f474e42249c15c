// Who uses the page: signing in and out, and what that user may not do.
import { explain, readAccess, storeAuthorization, storedAuthorization } from "./console-api.js";
import { byId, inputById, setText } from "./console-elements.js";
import { plain } from "./console-text.js";

/** @import { Access } from "./types" */

/** Carries the reason for a sign-out across the reload. */
const REASON_KEY = "holdfast-signed-out";
/** @type {Record<string, string>} */
const PURPOSES = {
  INFO: "see the health",
  "CLIENT LIST": "see the busiest clients",
  "LOCK.LIST": "list locks",
  "LEASE.INFO": "see leases",
  "FEED.LIST": "see change feeds",
  "SLOWLOG GET": "see the slow log",
  DEL: "break locks",
  "RAFT.TRANSFER_LEADER": "hand leadership over",
  "RAFT.GROUP TRANSFER": "hand groups over",
  "RAFT.NODE REMOVE": "remove members",
};

/** @type {string[]} */
let denied = [];

/** @type {(command: string) => boolean} */
export const may = (command) => !denied.includes(command);

/** @type {(command: string) => string} */
export const denial = (command) => `This user may not ${PURPOSES[command]} (${command}).`;

/** @param {Access} access */
export function showUser(access) {
  denied = access.denied ?? [];
  const purposes = denied.map((command) => `${PURPOSES[command]} (${command})`);
  const list = new Intl.ListFormat("en", { type: "disjunction" }).format(purposes);
  setText(byId("rights"), denied.length ? `The user ${plain(access.user)} may not ${list}.` : "");
  byId("sign-out").hidden = !storedAuthorization();
  document.body.classList.toggle("without-status", !may("INFO"));
}

/**
 * Reloads the page, so that nothing of this user remains, not even a reply that is on its way.
 * @param {string} [reason]
 */
export function signOut(reason = "") {
  storeAuthorization("");
  sessionStorage.setItem(REASON_KEY, reason);
  document.body.hidden = true;
  location.reload();
}

/**
 * The server takes the secret of an empty user as the token, or as the password of the user `default`.
 * @returns {string}
 */
function typedAuthorization() {
  const bytes = new TextEncoder().encode(`${inputById("user").value.trim()}:${inputById("secret").value}`);
  return `Basic ${btoa(String.fromCharCode(...bytes))}`;
}

/**
 * Why the server does not accept this; empty if it does.
 * @param {string} authorization
 * @returns {Promise<string>}
 */
async function objectionTo(authorization) {
  try {
    const access = await readAccess(authorization);
    const mistake = inputById("user").value.trim() ? "The user or password is wrong, or the user is disabled." : "The token or password is wrong.";
    return access.signed_in ? "" : access.reason ?? mistake;
  } catch (failure) {
    return `Signing in failed: ${explain(failure)}`;
  }
}

/**
 * Shows the form until the server accepts what was typed.
 * @param {Access} refused
 * @returns {Promise<void>}
 */
export async function signIn(refused) {
  const form = byId("sign-in");
  const error = byId("sign-in-error");
  setText(error, refused.reason ?? sessionStorage.getItem(REASON_KEY) ?? "");
  sessionStorage.removeItem(REASON_KEY);
  form.hidden = false;
  byId("secret").focus();
  let attempts = 0;
  const accepted = await new Promise((done) => {
    form.onsubmit = async (event) => {
      event.preventDefault();
      const authorization = typedAuthorization();
      const objection = await objectionTo(authorization);
      if (!objection) return done(authorization);
      // The number makes the same answer a change, for the eye and for a screen reader.
      attempts += 1;
      setText(error, attempts > 1 ? `Attempt ${attempts}: ${objection}` : objection);
    };
  });
  storeAuthorization(accepted);
  inputById("secret").value = "";
  setText(error, "");
  form.hidden = true;
}

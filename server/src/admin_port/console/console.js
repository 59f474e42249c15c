// The console's start: signs in, follows the node's status, and says when the page is no longer current.
import { outdateNotice } from "./console-actions.js";
import { explain, follow, readAccess, sleep } from "./console-api.js";
import { showCluster } from "./console-cluster.js";
import { byId, setText } from "./console-elements.js";
import { listEvents, watchFeeds, watchSlowLog } from "./console-lists.js";
import { noteServerTime, watchLocks } from "./console-locks.js";
import { showNode } from "./console-node.js";
import { showOverview } from "./console-overview.js";
import { time } from "./console-text.js";
import { denial, may, showUser, signIn, signOut } from "./console-user.js";
import { judge } from "./console-verdict.js";

/** @import { Status, Verdict } from "./types" */

/** The pause before the node is asked again, after a failure or for a user who gets no status. */
const RETRY_MS = 1000;
const LEVELS = ["good", "warn", "bad"];

/** When the node last answered, in Unix milliseconds; 0 until a user has signed in. */
let answeredAt = 0;

/**
 * @param {string} text
 * @param {"good" | "bad"} level
 */
function showConnection(text, level) {
  setText(byId("connection"), text);
  byId("connection").className = level;
}

/** @param {Verdict} verdict */
function showVerdict({ level, text }) {
  const place = byId("verdict");
  if (LEVELS.indexOf(level) < LEVELS.indexOf(place.className)) outdateNotice();
  place.className = level;
  setText(place, text);
}

/** @param {Verdict} verdict */
function showLive(verdict) {
  answeredAt = Date.now();
  document.body.classList.remove("stale");
  showConnection("live", "good");
  showVerdict(verdict);
}

/** @param {unknown} error */
function showStale(error) {
  document.body.classList.add("stale");
  showConnection("no connection", "bad");
  const last = answeredAt ? ` The page shows its last state, from ${time(answeredAt)}.` : "";
  showVerdict({ level: "bad", text: `Unknown: ${explain(error)}.${last}` });
}

/** @param {Status} status */
function showStatus(status) {
  showLive(judge(status));
  noteServerTime(status.time_ms);
  showOverview(status);
  showNode(status);
  showCluster(status.raft);
}

/** Shows the node until its stream of events ends, which it also does when the user's password or rights change. */
async function followNode() {
  if (may("INFO")) return follow({ status: showStatus, locks: listEvents() });
  showLive({ level: "warn", text: denial("INFO") });
  await sleep(RETRY_MS);
}

async function main() {
  byId("sign-out").onclick = () => signOut();
  let hasUser = false;
  for (;;) {
    try {
      const access = await readAccess();
      if (!access.signed_in) {
        if (hasUser) return signOut("The server no longer accepts your credentials. Sign in again.");
        showConnection("signed out", "bad");
        setText(byId("verdict"), "");
        await signIn(access);
        continue;
      }
      showUser(access);
      if (!hasUser) {
        hasUser = true;
        byId("main").hidden = false;
        watchLocks();
        watchSlowLog();
        watchFeeds();
      }
      await followNode();
    } catch (error) {
      showStale(error);
      await sleep(RETRY_MS);
    }
  }
}

main();

// The console's start: signs in, follows the node's status, and says when the page is no longer current.
import { outdateNotice } from "./console-actions.js";
import { explain, pause, readAccess, readLockEvents, readStatus } from "./console-api.js";
import { showCluster } from "./console-cluster.js";
import { byId, setText } from "./console-elements.js";
import { feedWatch, showEvents, slowLogWatch } from "./console-lists.js";
import { loadWatch } from "./console-load.js";
import { lockWatch, noteServerTime } from "./console-locks.js";
import { showNode } from "./console-node.js";
import { showOverview } from "./console-overview.js";
import { time } from "./console-text.js";
import { denial, may, showUser, signIn, signOut } from "./console-user.js";
import { judge, obstacleToReads } from "./console-verdict.js";

/** @import { Status, Verdict } from "./types" */

/** The pause before the node is asked for its state again. */
const PAUSE_MS = 1000;
const WATCHES = [lockWatch, feedWatch, slowLogWatch, loadWatch];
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

/**
 * @param {Verdict} verdict
 * @param {string} [obstacle] Why no leader can be asked, if none can.
 */
function showLive(verdict, obstacle = "") {
  answeredAt = Date.now();
  document.body.classList.remove("stale");
  showConnection("live", "good");
  showVerdict(verdict);
  lockWatch.setObstacle(obstacle);
  feedWatch.setObstacle(obstacle);
  slowLogWatch.setObstacle("");
  loadWatch.setObstacle("");
}

/** @param {unknown} error */
function showStale(error) {
  document.body.classList.add("stale");
  showConnection("no connection", "bad");
  const last = answeredAt ? ` The page shows its last state, from ${time(answeredAt)}.` : "";
  showVerdict({ level: "bad", text: `Unknown: ${explain(error)}.${last}` });
  for (const watch of WATCHES) watch.setObstacle(explain(error));
}

/** @param {Status} status */
function showStatus(status) {
  showLive(judge(status), obstacleToReads(status));
  document.body.classList.toggle("removed", Boolean(status.raft?.removed));
  noteServerTime(status.time_ms);
  showOverview(status);
  showNode(status);
  showCluster(status.raft);
}

async function readNode() {
  if (!may("INFO")) return showLive({ level: "warn", text: denial("INFO") });
  showStatus(await readStatus());
  showEvents(await readLockEvents());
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
        for (const watch of WATCHES) watch.run();
      }
      await readNode();
    } catch (error) {
      showStale(error);
    }
    await pause(PAUSE_MS);
  }
}

main();

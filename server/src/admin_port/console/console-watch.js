// Keeps a table or a list current by reading it again and again, and marks it while it is not current.
import { SILENCE_MS, explain, pause } from "./console-api.js";
import { byId, setText } from "./console-elements.js";
import { time } from "./console-text.js";

/** With many locks a reading takes long. The pause is this many times longer, to spare the server. */
const PAUSE_FACTOR = 4;
/** However many there are, the page must not fall further behind. */
const PAUSE_MAX_MS = 10_000;
/** How often the age is judged. */
const MARK_EVERY_MS = 1000;

/**
 * @typedef {object} Subject
 * @property {string} name What is read, for example "locks".
 * @property {string[]} sections The ids of the sections that show it. Each has a paragraph of the class `age`.
 * @property {number} pauseMs The shortest pause between two readings.
 * @property {(signal: AbortSignal, noteProgress: () => void) => Promise<void>} read Reads and shows it, or throws.
 *   If it needs many requests, it notes each answer.
 * @property {() => void} clear Removes it from the page.
 */

export class Watch {
  #subject;
  /** When the reading began that the page shows, in Unix milliseconds; 0 if none is complete. */
  #readAt = 0;
  /** When the next answer is due, in Unix milliseconds. What is shown counts as old once that is overdue. */
  #dueAt = 0;
  /** Why the last reading has failed, if it has. */
  #failure = "";
  /** Why no reading is attempted, if none is. */
  #obstacle = "";
  /** Ends the present reading and the pause after it. */
  #interruption = new AbortController();

  /** @param {Subject} subject */
  constructor(subject) {
    this.#subject = subject;
  }

  /** Runs for as long as the page is open. */
  async run() {
    setInterval(() => this.#mark(), MARK_EVERY_MS);
    document.addEventListener("visibilitychange", () => this.#mark());
    for (;;) {
      this.#interruption = new AbortController();
      const { signal } = this.#interruption;
      this.#mark();
      const pauseMs = this.#obstacle ? this.#subject.pauseMs : await this.#read(signal);
      this.#mark();
      await pause(pauseMs, signal);
    }
  }

  /** Begins a new reading at once. */
  hurry() {
    this.#interruption.abort();
  }

  /** Removes what was read, and begins a new reading at once. */
  restart() {
    this.#forget();
    this.hurry();
  }

  /**
   * Stops reading for this reason, or goes on if it is empty. Requests that wait for their answers would use up the
   * browser's connections, and the status of the node could not get through.
   * @param {string} reason
   */
  setObstacle(reason) {
    if (reason === this.#obstacle) return;
    this.#obstacle = reason;
    this.hurry();
  }

  #forget() {
    this.#readAt = 0;
    this.#failure = "";
    this.#subject.clear();
  }

  /**
   * Returns the pause that is to follow. A reading that fails or stalls is slow because it waits, which costs nothing.
   * @param {AbortSignal} signal
   * @returns {Promise<number>}
   */
  async #read(signal) {
    const { pauseMs } = this.#subject;
    const began = Date.now();
    let answeredAt = began;
    let hasStalled = false;
    const noteProgress = () => {
      hasStalled ||= Date.now() - answeredAt > SILENCE_MS;
      answeredAt = Date.now();
      // What is old already becomes current only by a whole reading.
      if (!this.#isOverdue()) this.#dueAt = answeredAt;
    };
    try {
      await this.#subject.read(signal, noteProgress);
      signal.throwIfAborted();
      noteProgress();
      this.#readAt = began;
      this.#failure = "";
      if (hasStalled) return pauseMs;
      const sparingMs = Math.max(pauseMs, Math.min(PAUSE_FACTOR * (answeredAt - began), PAUSE_MAX_MS));
      this.#dueAt = answeredAt + sparingMs;
      return sparingMs;
    } catch (error) {
      if (signal.aborted) return pauseMs;
      // What the user may no longer read leaves the page.
      if (explain(error).startsWith("NOPERM")) this.#forget();
      this.#failure = explain(error);
      return pauseMs;
    }
  }

  /** @returns {boolean} */
  #isOverdue() {
    return Date.now() > this.#dueAt + SILENCE_MS;
  }

  /**
   * Why the page is not current; empty if it is.
   * @returns {string}
   */
  #doubt() {
    const { name } = this.#subject;
    const problem = (this.#obstacle || this.#failure).replace(/\.$/, "");
    const state = `This is the last known state, from ${time(this.#readAt)}.`;
    if (problem) return `The ${name} cannot be read: ${problem}.${this.#readAt ? ` ${state}` : ""}`;
    if (!this.#readAt) return `Reading the ${name}…`;
    return this.#isOverdue() ? state : "";
  }

  #mark() {
    const doubt = this.#doubt();
    for (const section of this.#subject.sections.map(byId)) {
      section.classList.toggle("outdated", Boolean(doubt));
      setText(/** @type {Element} */ (section.querySelector(".age")), doubt);
    }
  }
}

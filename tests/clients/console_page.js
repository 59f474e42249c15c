// The console in Chromium, as its tests and the manual's picture use it.
const assert = require("node:assert/strict");
const { chromium } = require("playwright-core");
const { faintTexts } = require("./console_contrast.js");

/** @typedef {import("playwright-core").Browser} Browser */
/** @typedef {import("playwright-core").Locator} Locator */

const TIMEOUT_MS = 60_000;
const DESKTOP = { width: 1280, height: 900 };
const PHONE = { width: 360, height: 640 };

/** One tab. With HOLDFAST_SCREENSHOTS, its screenshots are written to that directory. */
class Console {
  /** The errors and warnings of the browser, and requests to other places. @type {string[]} */
  complaints = [];

  /** @param {import("playwright-core").Page} page */
  constructor(page) {
    this.page = page;
  }

  /**
   * @param {import("playwright-core").BrowserContext} profile
   * @param {string} origin
   * @returns {Promise<Console>}
   */
  static async open(profile, origin) {
    const page = await profile.newPage();
    page.setDefaultTimeout(TIMEOUT_MS);
    const tab = new Console(page);
    page.on("console", (line) => {
      if (["error", "warning"].includes(line.type())) tab.complaints.push(line.text());
    });
    page.on("pageerror", (error) => tab.complaints.push(String(error)));
    page.on("request", (request) => {
      if (!request.url().startsWith(`${origin}/`) && !request.url().startsWith("data:")) tab.complaints.push(request.url());
    });
    await page.goto(`${origin}/console`);
    return tab;
  }

  /**
   * Opens the same console in a further tab of the same browser.
   * @returns {Promise<Console>}
   */
  another() {
    return Console.open(this.page.context(), new URL(this.page.url()).origin);
  }

  /**
   * Fills the form in, and sends it by keyboard.
   * @param {string} secret
   * @param {string} [user]
   */
  async signIn(secret, user = "") {
    await this.page.locator("#secret:focus").fill(secret);
    await this.page.fill("#user", user);
    await this.page.press("#secret", "Enter");
  }

  /**
   * Waits until an element with this text is visible, and returns it.
   * @param {string} selector
   * @param {string | RegExp} [hasText]
   * @returns {Promise<Locator>}
   */
  async shows(selector, hasText) {
    const found = this.page.locator(selector, { hasText }).first();
    try {
      await found.waitFor();
    } catch (cause) {
      const texts = await this.page.locator(`${selector}, #verdict`).allTextContents();
      throw new Error(`${selector} does not show ${hasText}, but ${JSON.stringify(texts)}`, { cause });
    }
    return found;
  }

  /**
   * @param {string | RegExp} name
   * @returns {Locator}
   */
  button(name) {
    return this.page.getByRole("button", { name, exact: true });
  }

  /** Confirms the open dialog. If the machine has stalled, the page must first see that its node is back. */
  async confirm() {
    await this.shows("#connection", "live");
    await this.typeConfirmation();
  }

  /** Types the word that the open dialog asks for, and presses Enter. */
  async typeConfirmation() {
    const word = await (await this.shows("#confirm-word")).innerText();
    await this.page.keyboard.type(word);
    await this.page.keyboard.press("Enter");
  }

  /** @param {Locator} element */
  async assertInView(element) {
    const { x, y, width, height } = await element.boundingBox();
    const view = this.page.viewportSize();
    assert.ok(x >= 0 && y >= 0 && x + width <= view.width && y + height <= view.height, `${element} is at ${x}, ${y}`);
  }

  /** @param {string} name */
  async screenshot(name) {
    const directory = process.env.HOLDFAST_SCREENSHOTS;
    if (!directory) return;
    const path = `${directory}/${name}-${this.page.viewportSize().width}.png`;
    await this.page.screenshot({ path, fullPage: !await this.page.locator("#confirm[open], #notice:not([hidden]), .stale").count() });
  }

  /**
   * Checks the contrast of all text, in both themes.
   * @param {string} name Of the screenshots.
   */
  async assertLegible(name) {
    for (const colorScheme of ["dark", "light"]) {
      await this.page.emulateMedia({ colorScheme });
      if (colorScheme === "dark") await this.screenshot(`${name}-dark`);
      assert.deepEqual(await this.page.evaluate(faintTexts), [], `${name} has faint text in the ${colorScheme} theme`);
    }
  }

  /**
   * Checks that the page is legible, and that nothing scrolls sideways, on a desktop and on a phone.
   * @param {string} name Of the screenshots.
   */
  async assertFits(name) {
    await this.assertLegible(name);
    const before = this.page.viewportSize();
    for (const size of [DESKTOP, PHONE]) {
      await this.page.setViewportSize(size);
      const tooWide = await this.page.locator("html, dialog, #confirm-text, #notice-text").evaluateAll((all) =>
        all.filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.id || one.tagName));
      await this.screenshot(name);
      assert.deepEqual(tooWide, [], `${name} scrolls sideways at ${size.width} px`);
    }
    await this.page.setViewportSize(before);
  }

  /**
   * Closes the tab, and fails if the browser has complained.
   * @param {RegExp} [expected] Complaints that the test has caused.
   */
  async close(expected) {
    assert.deepEqual(this.complaints.filter((text) => !expected?.test(text)), []);
    await this.page.close();
  }
}

/** @type {(executablePath: string) => Promise<Browser>} */
const launch = (executablePath) => chromium.launch({ executablePath });

/**
 * What the tabs of one user share, such as connections. The test of HTTPS signs its own certificate.
 * @type {(browser: Browser) => Promise<import("playwright-core").BrowserContext>}
 */
const newProfile = (browser) => browser.newContext({ viewport: DESKTOP, ignoreHTTPSErrors: true });

module.exports = { Console, PHONE, launch, newProfile };

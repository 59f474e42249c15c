// Opens the console in Chromium and signs in by keyboard.
const { chromium } = require("playwright-core");

const PATIENCE_MS = 60000;

/** Returns the page, what the browser complained of, and a function that ends the browser. */
async function openConsole(executablePath, adminPort, token) {
  const browser = await chromium.launch({ executablePath });
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
  page.setDefaultTimeout(PATIENCE_MS);
  const complaints = [];
  page.on("console", (line) => { if (["error", "warning"].includes(line.type())) complaints.push(line.text()); });
  page.on("pageerror", (error) => complaints.push(String(error)));
  page.on("request", (request) => {
    if (!request.url().startsWith(`http://127.0.0.1:${adminPort}/`) && !request.url().startsWith("data:")) complaints.push(request.url());
  });
  await page.goto(`http://127.0.0.1:${adminPort}/console`);
  await page.waitForFunction(() => document.activeElement.id === "secret");
  await page.keyboard.type(token);
  await page.keyboard.press("Enter");
  return { page, complaints, close: () => browser.close() };
}

const isWiderThanWindow = (page) => page.evaluate(() => document.documentElement.scrollWidth > innerWidth);

module.exports = { openConsole, isWiderThanWindow };

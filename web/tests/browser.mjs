// Opens the app in Chromium, and records what no page may do: throw errors, violate the content security
// policy, or contact other hosts.

import { chromium } from "@playwright/test";
import { findProgram } from "./prerequisites.mjs";
import { isScaledUp } from "./server.mjs";

/** The time limit for one step of a test. It only catches hangs, so it is ample even for a busy machine. */
export const TIMEOUT_MS = isScaledUp ? 600_000 : 120_000;

/** The headless shell is also Playwright's default. It needs half the CPU time of the full browser. */
export const chromiumPath = process.env.CHROMIUM ?? findProgram("chromium-headless-shell");
export const launchOptions = {
  executablePath: chromiumPath,
  // Non-local host names, for which browsers withhold some features and headers over plain HTTP.
  args: ["--host-resolver-rules=MAP drive.test 127.0.0.1, MAP box 127.0.0.1"],
};
export const sizes = { desktop: { width: 1280, height: 800 }, phone: { width: 390, height: 844 } };

/** With JITTER=300, each response is delayed by a random 0 to 300 ms, which exposes races. */
const jitter = Number(process.env.JITTER ?? 0);

/** Runs in the browser. */
function addJitter(maxDelay) {
  const randomDelay = () => new Promise((resolve) => setTimeout(resolve, Math.random() ** 2 * maxDelay));
  const [send, back] = [fetch, history.back.bind(history)];
  window.fetch = (...request) => send(...request).finally(randomDelay);
  history.back = () => void randomDelay().then(back);
}

/** Starts a browser for a script. Tests use the `open` fixture instead. */
export async function startBrowser() {
  const browser = await chromium.launch(launchOptions);
  return { open: (url, options) => openSession(browser, url, options), close: () => browser.close() };
}

/** Opens a page in a new session. `size` is `desktop` or `phone`, and `scheme` `light` or `dark`. */
export async function openSession(browser, url, options = {}) {
  const {
    size = "desktop",
    scheme = "light",
    hasWorker = true,
    hasEvents = true,
    ...contextOptions
  } = options;
  const context = await browser.newContext({
    viewport: sizes[size],
    colorScheme: scheme,
    hasTouch: size === "phone",
    locale: "en-GB",
    reducedMotion: "reduce",
    ...contextOptions,
  });
  // Playwright does not guarantee that routes intercept requests from a page with a service worker.
  if (!hasWorker) await context.addInitScript(() => delete Navigator.prototype.serviceWorker);
  // For flows that end their own session. The server closes the event socket then, and if the app reconnects
  // before the next login, the browser logs an error.
  if (!hasEvents) await context.routeWebSocket("**/api/events", () => {});
  if (jitter) await context.addInitScript(addJitter, jitter);
  return openPage(context, url);
}

/** Opens a page that records its errors in `page.faults`. */
export async function openPage(context, url) {
  context.setDefaultTimeout(TIMEOUT_MS);
  const page = await context.newPage();
  page.faults = [];
  page.on("pageerror", (error) => page.faults.push(String(error.stack)));
  page.on("console", (message) => message.type() === "error" && page.faults.push(message.text()));
  page.on("request", (request) => {
    const to = request.url();
    if (!to.startsWith(new URL(url).origin) && !/^(blob|data|ws):/.test(to))
      page.faults.push(`request to ${to}`);
  });
  await page.goto(url);
  return page;
}

/**
 * Lets `handle` respond to the first requests that match `pattern`. Unlike Playwright's `times` option, this
 * keeps the route installed, so that no request races with its removal.
 */
export function routeFirst(page, pattern, handle, times = 1) {
  return page.route(pattern, (route) => (times-- > 0 ? handle(route) : route.fallback()));
}

/** Holds back the requests that match `pattern`, until the returned function is called. */
export async function holdRequests(page, pattern) {
  let release;
  const released = new Promise((resolve) => (release = resolve));
  await page.route(pattern, (route) => released.then(() => route.fallback()));
  return release;
}

/** Logs in as `{ user, password }`. */
export async function logIn(page, { user, password }) {
  await page.getByLabel("Name").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
  await page.getByRole("heading", { level: 1, name: "Log in" }).waitFor({ state: "detached" });
}

/** Presses Escape and waits for the dialog or viewer to close, because it captures keys until then. */
export async function closeWithEscape(page) {
  await page.keyboard.press("Escape");
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

/** Presses `U` and chooses files. */
export async function uploadWithShortcut(page, files) {
  const chooser = page.waitForEvent("filechooser");
  // Give the browser time to start intercepting the file chooser.
  await page.evaluate(() => new Promise(requestAnimationFrame));
  await page.keyboard.press("u");
  await (await chooser).setFiles(files);
}

/** Drops a file or folder onto the page, as a file manager does. */
export async function dropOn(page, path) {
  const cdp = await page.context().newCDPSession(page);
  const data = { items: [], files: [path], dragOperationsMask: 1 };
  for (const type of ["dragEnter", "dragOver", "drop"]) {
    await cdp.send("Input.dispatchDragEvent", { type, x: 600, y: 500, data });
  }
}

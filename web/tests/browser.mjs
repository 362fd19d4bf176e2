// Opens the app in Chromium, and reports what no page may do: errors, violations of the content policy, and
// requests to other hosts.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";

const axe = await readFile(fileURLToPath(import.meta.resolve("axe-core/axe.min.js")), "utf8");
export const chromiumProgram = process.env.CHROMIUM ?? "/usr/bin/chromium";
export const sizes = { desktop: { width: 1280, height: 800 }, phone: { width: 390, height: 844 } };

/** With JITTER=300, answers come up to 300 ms late, each by chance. That finds races. */
const jitter = Number(process.env.JITTER ?? 0);

/** Runs in a page. */
function addJitter(most) {
  const late = () => new Promise((resolve) => setTimeout(resolve, Math.random() ** 2 * most));
  const [send, back] = [fetch, history.back.bind(history)];
  window.fetch = (...request) => send(...request).finally(late);
  history.back = () => void late().then(back);
}

export async function startBrowser() {
  const browser = await chromium.launch({
    executablePath: chromiumProgram,
    // A name that is not of this machine: over plain HTTP, browsers leave out features and headers there.
    args: ["--host-resolver-rules=MAP drive.test 127.0.0.1, MAP box 127.0.0.1"],
  });
  return {
    close: () => browser.close(),
    /** Opens a page in a new session. `size` is `desktop` or `phone`, and `scheme` `light` or `dark`. */
    async open(url, { size = "desktop", scheme = "light", hasWorker = true } = {}) {
      const context = await browser.newContext({
        viewport: sizes[size],
        colorScheme: scheme,
        hasTouch: size === "phone",
        locale: "en-GB",
        reducedMotion: "reduce",
      });
      // Playwright does not promise that its routes get the requests of a page with a service worker.
      if (!hasWorker) await context.addInitScript(() => delete Navigator.prototype.serviceWorker);
      if (jitter) await context.addInitScript(addJitter, jitter);
      return openPage(context, url);
    },
  };
}

/** Opens a page that notes its faults. */
export async function openPage(context, url) {
  const page = await context.newPage();
  page.setDefaultTimeout(30_000);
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
 * Lets `handle` answer the first requests to `pattern`. Unlike with `times` of Playwright, the route stays,
 * so that no request of the page meets the moment at which routing ends.
 */
export function routeFirst(page, pattern, handle, times = 1) {
  return page.route(pattern, (route) => (times-- > 0 ? handle(route) : route.fallback()));
}

/** Logs in as `{ user, password }`. */
export async function logIn(page, { user, password }) {
  await page.getByLabel("Name").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
  await page.getByRole("heading", { level: 1, name: "Log in" }).waitFor({ state: "detached" });
}

/** Presses Escape, and waits until the dialog or the viewer has gone. Until then, it gets the keys. */
export async function closeByKey(page) {
  await page.keyboard.press("Escape");
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

/** Presses `U`, and chooses files. */
export async function addByKey(page, files) {
  const chooser = page.waitForEvent("filechooser");
  // The browser has to learn first that it is to open no window.
  await page.evaluate(() => new Promise(requestAnimationFrame));
  await page.keyboard.press("u");
  await (await chooser).setFiles(files);
}

/** Drops a file or folder onto the page, as a file manager does. */
export async function dropOn(page, path) {
  const debug = await page.context().newCDPSession(page);
  const data = { items: [], files: [path], dragOperationsMask: 1 };
  for (const type of ["dragEnter", "dragOver", "drop"]) {
    await debug.send("Input.dispatchDragEvent", { type, x: 600, y: 500, data });
  }
}

/** Checks that the page did nothing that no page may do. */
export function assertNoFaults(page) {
  assert.deepEqual(page.faults, []);
}

/** Checks the page with the rules of axe-core for contrast, names, roles and sizes, or with `rules` only. */
export async function assertAccessible(page, rules) {
  // Through the debugger, because the content policy forbids scripts from elsewhere.
  const debug = await page.context().newCDPSession(page);
  const known = await debug.send("Runtime.evaluate", { expression: `"axe" in window` });
  const options = JSON.stringify({ resultTypes: ["violations"], runOnly: rules });
  const library = known.result.value ? "" : axe;
  const expression = `${library}; axe.run(${options}).then(({ violations }) =>
    violations.map(({ id, nodes }) => id + ": " + nodes.map((node) => node.html).join(" ")))`;
  const { result } = await debug.send("Runtime.evaluate", {
    expression,
    awaitPromise: true,
    returnByValue: true,
  });
  assert.deepEqual(result.value, []);
}

// A minimal WebDriver client for the distribution's Firefox and WebKitGTK, which Playwright cannot drive.
// See https://www.w3.org/TR/webdriver2/.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import { expect } from "@playwright/test";
import { TIMEOUT_MS } from "./browser.mjs";

export const ENTER = "\uE007";

/** For each engine, the command that starts its driver, and the capabilities of a session. */
export const engines = {
  Firefox: (port, home) => ({
    command: ["geckodriver", `--port=${port}`, "--websocket-port=0", `--profile-root=${home}`],
    capabilities: {
      "moz:firefoxOptions": {
        args: ["-headless"],
        prefs: {
          "browser.download.folderList": 2,
          "browser.download.dir": home,
          "browser.download.alwaysOpenPanel": false,
        },
      },
    },
  }),
  WebKit: (port) => ({
    command: ["xvfb-run", "-a", "-s", "-screen 0 1400x1000x24", "WebKitWebDriver", `--port=${port}`],
    capabilities: {},
  }),
};

/** Calls `attempt` until it returns a truthy value, and returns that value. Errors count as falsy. */
async function until(description, attempt) {
  let value;
  await expect(async () => {
    value = await attempt();
    expect(value, `waiting for ${description}`).toBeTruthy();
  }).toPass({ intervals: [100] });
  return value;
}

async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

/** Runs in the page. Returns the visible control with this name, in the topmost dialog if one is open. */
function controlNamed(name) {
  const scope = [...document.querySelectorAll("dialog[open], [role=dialog]")].at(-1) ?? document;
  return [...scope.querySelectorAll("a, button, [role^=menuitem], [role=option]")].find((control) => {
    const names = [control.getAttribute("aria-label"), control.innerText.trim().split("\n")[0]];
    return control.getClientRects().length > 0 && names.includes(name);
  });
}

/** Runs in the page. Collects uncaught errors, and puts file pickers where WebDriver can fill them. */
function instrument() {
  window.faults = [];
  addEventListener("error", (event) => window.faults.push(event.message));
  addEventListener("unhandledrejection", (event) => window.faults.push(String(event.reason)));
  addEventListener("securitypolicyviolation", (event) => window.faults.push(event.violatedDirective));
  HTMLInputElement.prototype.click = function () {
    this.id = "picker";
    document.body.append(this);
  };
}

/**
 * Runs in the page. Discards the next click unless it lands on `element`, and sets `isClickPending` until then.
 * WebDriver clicks at a position, and reports success even if the element is disabled or has just moved.
 */
function expectClick(element) {
  window.clickGuard?.abort();
  window.clickGuard = new AbortController();
  window.isClickPending = true;
  function check(event) {
    if (!event.isTrusted) return;
    if (!element.contains(event.target)) {
      event.preventDefault();
      event.stopImmediatePropagation();
    } else if (event.type === "click") {
      window.isClickPending = false;
      window.clickGuard.abort();
    }
  }
  for (const type of ["pointerdown", "mousedown", "pointerup", "mouseup", "click"])
    addEventListener(type, check, { capture: true, signal: window.clickGuard.signal });
}

/** Starts a browser, and calls `use` with it. The browser keeps its profile and downloads in `home`. */
export async function withBrowser(engine, home, use) {
  const port = await freePort();
  const { command, capabilities } = engines[engine](port, home);
  const env = { PATH: process.env.PATH, HOME: home, TMPDIR: home, LANG: "en_US.UTF-8" };
  Object.assign(env, { WEBKIT_DISABLE_COMPOSITING_MODE: "1", NO_AT_BRIDGE: "1" });
  // In its own process group, so that the browser and the X server can be stopped with it.
  const driver = spawn(command[0], command.slice(1), { env, detached: true, stdio: "ignore" });
  await once(driver, "spawn");
  let url = `http://127.0.0.1:${port}`;
  async function post(path, body = {}) {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    const headers = { "Content-Type": "application/json" };
    const response = await fetch(url + path, { method: "POST", headers, body: JSON.stringify(body), signal });
    const { value } = await response.json();
    if (!response.ok) throw new Error(`${value.error}: ${value.message}`);
    return value;
  }
  const run = (script, ...args) =>
    post("/execute/sync", { script: `return (${script})(...arguments)`, args });
  const select = (selector) => document.querySelector(selector);
  const send = (element, action, body) => post(`/element/${Object.values(element)[0]}/${action}`, body);
  // Both actions find the element again for each attempt, because the app may have replaced it.
  const click = (find, query) =>
    until(query, async () => {
      const element = await run(find, query);
      if (!element) return false;
      await run(expectClick, element);
      await send(element, "click");
      return run(() => !window.isClickPending);
    });
  const type = (selector, text) =>
    until(selector, async () => {
      const element = await run(select, selector);
      if (element) await send(element, "value", { text });
      return element;
    });
  async function throwFaults() {
    const faults = await run(() => window.faults ?? []);
    if (faults.length > 0) throw new Error(`the page reported: ${faults.join(", ")}`);
  }
  const browser = {
    run,
    async open(address) {
      await throwFaults();
      await post("/url", { url: address });
      await run(instrument);
    },
    /** Waits until `script` returns a truthy value in the page, and returns that value. */
    waitFor: (script, ...args) => until(`${script} ${args}`, () => run(script, ...args)),
    waitForText: (text) => browser.waitFor((wanted) => document.body.innerText.includes(wanted), text),
    click: (name) => click(controlNamed, name),
    clickSelector: (selector) => click(select, selector),
    type,
    /** Chooses files in the picker that the app has opened. */
    pick: (paths) => browser.type("#picker", paths.join("\n")),
    deleteCookies: () => fetch(`${url}/cookie`, { method: "DELETE" }),
  };
  try {
    await until("the driver", async () => (await fetch(`${url}/status`)).ok);
    const { sessionId } = await post("/session", { capabilities: { alwaysMatch: capabilities } });
    url += `/session/${sessionId}`;
    await post("/window/rect", { width: 1280, height: 880 });
    await use(browser);
    await throwFaults();
  } catch (error) {
    const text = await run(() => document.body.innerText).catch(() => "nothing");
    throw new Error(`${error.message}\nThe page shows: ${text}`, { cause: error });
  } finally {
    process.kill(-driver.pid);
  }
}

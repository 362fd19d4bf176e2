// The app stays open for days, so no page may keep memory after it is left.

import assert from "node:assert/strict";
import { test } from "node:test";
import { assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { moveIn } from "./household.mjs";
import { startServer } from "./server.mjs";

test("500 changes of the page leave nothing behind", async (t) => {
  const [server, browser] = await Promise.all([startServer(), startBrowser()]);
  t.after(() => Promise.all([browser.close(), server.stop()]));
  const { anna } = await moveIn(server, browser);
  const page = await browser.open(server.url);
  await logIn(page, anna);
  await page.getByRole("link", { name: "Renovation" }).waitFor();
  const debug = await page.context().newCDPSession(page);
  const stops = [
    ["/p/home/Renovation/Plans", ".line a"],
    ["/p/home/Renovation/Invoices?view=wall", ".tile"],
    ["/starred", ".line a"],
    ["/deleted", ".card li"],
    ["/p/home/Renovation/Site photos?open=IMG_2045.jpg", ".stage img"],
    ["/devices", "[href^='/devices/']"],
    [`/p/home/Renovation/Plans?at=${new Date().toISOString()}`, ".line a"],
    ["/settings", ".card li"],
    ["/search?q=plan", ".line a"],
    ["/server/health", ".chart"],
  ];
  /** Goes to all stops, again and again, and returns what the page holds then. */
  async function travel(rounds) {
    // Within the page, because Playwright keeps what it has looked at.
    await page.evaluate(
      async ([stops, rounds]) => {
        for (const [address, selector] of Array(rounds).fill(stops).flat()) {
          const end = Date.now() + 30_000;
          history.replaceState(null, "", address);
          dispatchEvent(new PopStateEvent("popstate"));
          while (!document.querySelector(selector)) {
            if (Date.now() > end) throw new Error(`${address} shows no ${selector}`);
            await new Promise((resolve) => setTimeout(resolve, 5));
          }
        }
      },
      [stops, rounds],
    );
    await debug.send("HeapProfiler.collectGarbage");
    await debug.send("HeapProfiler.collectGarbage");
    return { ...(await debug.send("Memory.getDOMCounters")), ...(await debug.send("Runtime.getHeapUsage")) };
  }
  const early = await travel(10);
  const late = await travel(40);
  const growth = (of) => late[of] - early[of];
  const both = JSON.stringify({ early, late });
  t.diagnostic(both);
  // A page that stayed would add over 50 nodes in each of the 40 rounds. The last ones, with some 200 each,
  // may still be held by a request or a timer.
  assert.ok(growth("nodes") < 1000 && growth("jsEventListeners") < 40, both);
  // Compiled code and the browser's list of requests grow for a while.
  assert.ok(growth("usedSize") < 2_000_000, both);
  assertNoFaults(page);
});

// The app stays open for days, so no page may leak memory after the user leaves it.

import { expect } from "@playwright/test";
import { expectNoFaults } from "./assertions.mjs";
import { TIMEOUT_MS } from "./browser.mjs";
import { householdTest as test } from "./fixtures.mjs";

test("hundreds of navigations leak no memory", async ({ anna, openAs }) => {
  const page = await openAs(anna);
  await expect(page.getByRole("link", { name: "Renovation" })).toBeVisible();
  const cdp = await page.context().newCDPSession(page);
  const stops = [
    ["/p/home/Renovation/Plans", ".file-row a"],
    ["/p/home/Renovation/Invoices?view=wall", ".tile"],
    ["/starred", ".file-row a"],
    ["/deleted", ".card li"],
    ["/p/home/Renovation/Site photos?open=IMG_2045.jpg", ".viewer img"],
    ["/devices", "[href^='/devices/']"],
    [`/p/home/Renovation/Plans?at=${new Date().toISOString()}`, ".file-row a"],
    ["/settings", ".card li"],
    ["/search?q=plan", ".file-row a"],
    ["/server/health", ".chart"],
  ];
  /** Visits all stops `rounds` times. */
  async function visitAll(rounds) {
    // Navigate from inside the page, because Playwright retains the elements it has inspected.
    await page.evaluate(
      async ([stops, rounds, timeout]) => {
        for (const [address, selector] of Array(rounds).fill(stops).flat()) {
          const end = Date.now() + timeout;
          history.replaceState(null, "", address);
          dispatchEvent(new PopStateEvent("popstate"));
          while (!document.querySelector(selector)) {
            if (Date.now() > end) throw new Error(`${address} shows no ${selector}`);
            await new Promise((resolve) => setTimeout(resolve, 5));
          }
        }
      },
      [stops, rounds, TIMEOUT_MS],
    );
  }
  async function measure() {
    await cdp.send("HeapProfiler.collectGarbage");
    return { ...(await cdp.send("Memory.getDOMCounters")), ...(await cdp.send("Runtime.getHeapUsage")) };
  }
  await visitAll(5);
  const early = await measure();
  await visitAll(25);
  // An open request or a timer holds on to one of the last pages for a moment. A leak holds on forever.
  await expect(async () => {
    const late = await measure();
    const growth = (counter) => late[counter] - early[counter];
    const both = JSON.stringify({ early, late });
    // A leaked page would add over 50 nodes in each of the 25 rounds.
    expect(growth("nodes"), both).toBeLessThan(1000);
    expect(growth("jsEventListeners"), both).toBeLessThan(25);
    // Compiled code and the browser's resource list grow for a while.
    expect(growth("usedSize"), both).toBeLessThan(2_000_000);
  }).toPass();
  expectNoFaults(page);
});

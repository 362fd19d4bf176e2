// Assertions that many tests share.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { expect } from "@playwright/test";

const axe = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/** Expects that a page shows a text, which may occur more than once. */
export function expectText(page, text) {
  return expect(page.getByText(text).first()).toBeVisible();
}

/**
 * Expects that a page has recorded no errors, policy violations or external requests. Browsers log every
 * rejected request as an error, so `except` can match the ones that the test provokes.
 */
export function expectNoFaults(page, { except } = {}) {
  expect(page.faults.filter((fault) => !except?.test(fault))).toEqual([]);
}

/** Runs axe-core's checks of contrast, names, roles and sizes, or only the given `rules`. */
export async function expectAccessible(page, rules) {
  // Inject through the debugger, because the content security policy blocks external scripts.
  const cdp = await page.context().newCDPSession(page);
  const known = await cdp.send("Runtime.evaluate", { expression: `"axe" in window` });
  if (!known.result.value) await cdp.send("Runtime.evaluate", { expression: axe });

  await expect.poll(() => page.evaluate(findViolations, rules)).toEqual([]);
}

/** Runs in the browser. */
async function findViolations(runOnly) {
  const { violations } = await window.axe.run({ resultTypes: ["violations"], runOnly });
  return violations.map(({ id, nodes }) => `${id}: ${nodes.map((node) => node.html).join(" ")}`);
}

/**
 * Starts recording the upload panel for `expectUploadPanel`. The panel closes two seconds after the last
 * upload, so on a busy machine a locator could miss the result.
 */
export function recordUploadPanel(page) {
  return page.evaluate(() => {
    const observer = new MutationObserver(() => {
      const panel = document.querySelector("section[aria-label=Uploads]");
      if (!panel?.checkVisibility()) return;
      window.uploadPanel = {
        title: panel.querySelector("h3")?.innerText,
        text: panel.innerText,
        canPause: panel.querySelector("[aria-label=Pause]") !== null,
      };
    });
    observer.observe(document.body, { subtree: true, childList: true, characterData: true });
  });
}

/** Expects the `title`, `text` or `canPause` that the upload panel showed last. */
export function expectUploadPanel(page, expected) {
  return expect.poll(() => page.evaluate(() => window.uploadPanel ?? {})).toMatchObject(expected);
}

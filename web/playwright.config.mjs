import { defineConfig } from "@playwright/test";
import { TIMEOUT_MS, launchOptions } from "./tests/browser.mjs";

export default defineConfig({
  testDir: "tests",
  fullyParallel: true,
  // A browser and its server keep a core busy.
  workers: 2,
  retries: 0,
  forbidOnly: Boolean(process.env.CI),
  timeout: 10 * TIMEOUT_MS,
  expect: { timeout: TIMEOUT_MS, toPass: { timeout: TIMEOUT_MS } },
  reporter: "list",
  reportSlowTests: null,
  use: { launchOptions, screenshot: "only-on-failure" },
});

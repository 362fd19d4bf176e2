// The fixtures that all tests share. Each test gets its own server, users and browser sessions.

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test as base } from "@playwright/test";
import { logIn, openSession } from "./browser.mjs";
import { startDevice } from "./device.mjs";
import { chooseFirstPassword, seedDrive } from "./household.mjs";
import { startServerAt } from "./server.mjs";

export const test = base.extend({
  /** The IP address that the server listens on. */
  serverAddress: ["127.0.0.1", { option: true }],
  /** Extra arguments for `larder up`. */
  serverArgs: [[], { option: true }],
  /** True if the admin still has to choose a password. */
  isFirstRun: [false, { option: true }],
  /** The roles of `anna` and `ben` in `home`. The default is `editor`. */
  roles: [{}, { option: true }],

  /** A server with an empty drive. */
  server: async ({ serverAddress, serverArgs, isFirstRun }, use) => {
    const server = await startServerAt({ address: serverAddress, enter: [] }, ...serverArgs);
    try {
      if (!isFirstRun) await chooseFirstPassword(server);
      await use(server);
    } finally {
      await server.stop();
    }
  },

  anna: async ({ server, roles }, use) => use(await server.addUser("anna", roles.anna)),
  ben: async ({ server, roles }, use) => use(await server.addUser("ben", roles.ben)),

  /** An empty local folder. */
  folder: async ({}, use) => {
    const folder = await mkdtemp(join(tmpdir(), "larder-files-"));
    await use(folder);
    await rm(folder, { recursive: true, force: true, maxRetries: 10 });
  },

  /** Opens a URL, or a path on the server, in a new browser session. `openSession` lists the options. */
  open: async ({ browser, server }, use) => {
    await use((address, options) => openSession(browser, new URL(address, server.url).href, options));

    for (const context of browser.contexts()) {
      // A route that is still handling a request would throw when its page closes.
      for (const page of context.pages()) await page.unrouteAll({ behavior: "ignoreErrors" });
      await context.close();
    }
  },

  /** Like `open`, but also logs in. */
  openAs: ({ open }, use) =>
    use(async (user, address = "/", options = {}) => {
      const page = await open(address, options);
      await logIn(page, user);
      return page;
    }),

  /** Logs in a real device with the given name as Anna. */
  addDevice: async ({ server, anna }, use) => {
    const devices = [];
    await use(async (name) => {
      const device = await startDevice(server, anna, name);
      devices.push(device);
      return device;
    });
    await Promise.all(devices.map((device) => device.stop()));
  },
});

/** For tests that start with the sample files and users of `household.mjs`. */
export const householdTest = test.extend({
  household: [async ({ server, open }, use) => use(await seedDrive(server, open)), { auto: true }],
  anna: ({ household }, use) => use(household.anna),
  ben: ({ household }, use) => use(household.ben),
});

// User settings, and user administration.

import { createHmac } from "node:crypto";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { test as base } from "./fixtures.mjs";

const test = base.extend({
  openSettings: ({ openAs }, use) =>
    use(async (user, options) => {
      const page = await openAs(user, "/settings", options);
      await expect(page.getByRole("heading", { level: 1, name: "Settings" })).toBeVisible();
      return page;
    }),
});

test.use({ isFirstRun: true });

/** Returns the code that an authenticator app would show for a secret. See RFC 6238. */
function totpCode(secret) {
  const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
  const bits = [...secret].map((letter) => alphabet.indexOf(letter).toString(2).padStart(5, "0")).join("");
  const key = Buffer.from(bits.match(/.{8}/g).map((byte) => parseInt(byte, 2)));
  const counter = Buffer.alloc(8);
  counter.writeBigUInt64BE(BigInt(Math.floor(Date.now() / 30_000)));
  const hash = createHmac("sha1", key).update(counter).digest();
  const number = hash.readUInt32BE(hash[19] & 15) & 0x7fffffff;
  return String(number % 1_000_000).padStart(6, "0");
}

/** Checks that the server has logged the browser out. */
async function expectLoggedOut(page) {
  await page.reload();
  await expect(page.getByRole("heading", { level: 1, name: "Log in" })).toBeVisible();
}

test("a user changes their password, and turns on two-factor codes", async ({ anna, openSettings }) => {
  const page = await openSettings(anna, { hasEvents: false });
  const other = await openSettings(anna, { size: "phone" });
  await expectAccessible(other);

  await page.getByRole("button", { name: "Change password" }).click();
  await page.getByLabel("Current password").fill("wrong");
  await page.getByLabel("New password").fill("another long password");
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("button", { name: "Change password" }).click();
  await expect(page.getByText("Wrong password or code.")).toBeVisible();
  await page.getByLabel("Current password").fill(anna.password);
  await expectAccessible(page);
  await dialog.getByRole("button", { name: "Change password" }).click();
  await expect(page.getByText("Changed your password")).toBeVisible();
  await expectLoggedOut(other);

  await page.getByRole("button", { name: "Log in with a code: Turn on" }).click();
  await page.getByLabel("Current password").fill("another long password");
  await page.getByRole("button", { name: "Next" }).click();
  await expect(page.getByRole("img", { name: "QR code for the authenticator app" })).toBeVisible();
  await expectAccessible(page);
  const code = totpCode(await page.getByRole("dialog").locator("code").innerText());
  await page.getByLabel("Code shown in the app").fill(code);
  await page.getByRole("button", { name: "Turn on", exact: true }).click();
  await expect(page.getByText("Save these codes.")).toBeVisible();
  const spare = await page.getByRole("dialog").locator("li code").first().innerText();
  await page.getByRole("button", { name: "Done" }).click();
  await expect(page.getByRole("button", { name: "Log in with a code: Turn off" })).toBeVisible();

  await other.getByLabel("Name").fill("anna");
  await other.getByLabel("Password").fill("another long password");
  await other.getByRole("button", { name: "Log in" }).click();
  await other.getByLabel("Code from your authenticator app").fill(spare);
  await other.getByRole("button", { name: "Log in" }).click();
  await expect(other.getByRole("heading", { level: 1, name: "Settings" })).toBeVisible();

  await page.getByRole("button", { name: "Log out everywhere" }).click();
  await expect(page.getByRole("heading", { level: 1, name: "Log in" })).toBeVisible();
  await expectLoggedOut(other);
  expectNoFaults(page, { except: /401/ });
});

test.describe("on a server that requires a second factor", () => {
  test.use({ isFirstRun: true, serverArgs: ["--require-second-factor"] });

  test("a new user sets up codes before seeing any files", async ({ server, openAs }) => {
    const page = await openAs(server.admin, "/", { hasEvents: false });
    await page.getByLabel("New password").fill("maple rivet harbour");
    await page.getByRole("button", { name: "Open my drive" }).click();
    await expect(page.getByRole("heading", { name: "Protect your account" })).toBeVisible();
    await expectAccessible(page);

    await page.reload();
    await page.getByRole("button", { name: "Set up codes" }).click();
    await page.getByLabel("Current password").fill("maple rivet harbour");
    await page.getByRole("button", { name: "Next" }).click();
    const code = totpCode(await page.getByRole("dialog").locator("code").innerText());
    await page.getByLabel("Code shown in the app").fill(code);
    await page.getByRole("button", { name: "Turn on", exact: true }).click();

    // The recovery codes stay open while the drive loads behind them.
    await expect(page.getByText("Nothing here yet")).toBeVisible();
    await expect(page.getByText("Save these codes.")).toBeVisible();
    await page.getByRole("button", { name: "Done" }).click();
    expectNoFaults(page, { except: /403/ });
  });
});

test("each hour of the week can have its own speed limit", async ({ server, openSettings }) => {
  const page = await openSettings(await server.addUser("ben"), { scheme: "dark" });
  /** Returns the server's time windows after a change. */
  async function saved(change) {
    const answer = page.waitForResponse((answer) => answer.request().method() === "PUT");
    await change();
    return (await (await answer).json()).windows;
  }
  const enter = (speed, label, value) =>
    saved(async () => {
      await page.getByRole("listitem", { name: speed }).getByLabel(label).fill(value);
      await page.keyboard.press("Tab");
    });
  const hour = (name) => page.getByRole("gridcell", { name, exact: true });
  const work = { window: "mon,tue,wed,thu,fri 08:00-18:00", up: null, down: 2_000_000 };
  expect(await enter("Speed 1", "Download limit", "2")).toEqual([{ ...work, window: "00:00-24:00" }]);
  expect(await saved(() => hour("Monday, 0:00, Speed 1").dragTo(hour("Sunday, 23:00, Speed 1")))).toEqual([]);
  expect(await saved(() => hour("Monday, 8:00").dragTo(hour("Friday, 17:00")))).toEqual([work]);

  await page.getByRole("button", { name: "Another speed" }).click();
  await enter("Speed 2", "Upload limit", "0.5");
  const night = { window: "mon 00:00-01:00", up: 500_000, down: null };
  expect(await saved(() => page.getByRole("grid").press("Space"))).toEqual([night, work]);
  await page.reload();
  await expect(
    page.getByRole("gridcell", { name: "Monday, 0:00, Speed 1", exact: true, selected: true }),
  ).toBeVisible();
  await expectAccessible(page);
  const always = await saved(() => page.getByRole("button", { name: "All week" }).click());
  expect(always).toEqual([{ ...night, window: "00:00-24:00" }]);
  expectNoFaults(page);
});

test("settings that were not saved go back to their real values", async ({ server, openSettings }) => {
  const page = await openSettings(await server.addUser("ben"), { hasWorker: false });
  const limit = page.getByLabel("Download limit");
  await expect(limit).toBeVisible();
  await page.route(/\/api\/me\/(settings|limits)$/, (route) => route.abort());
  async function fail(change) {
    await change();
    await expect(page.getByText("Cannot reach the server.")).toBeVisible();
    await page.getByRole("button", { name: "Close" }).click();
  }

  await fail(() => page.getByLabel("Theme").selectOption("dark"));
  await expect(page.getByLabel("Theme")).toHaveValue("system");
  const keys = page.getByRole("switch", { name: "Single-key shortcuts" });
  await fail(() => keys.click());
  await expect(keys).toBeChecked();
  await fail(() => limit.fill("2").then(() => limit.blur()));
  await expect(limit).toHaveValue("");
  await expect(page.getByRole("gridcell", { selected: true })).toHaveCount(0);
});

test("theme, language and shortcut settings follow a user to another browser", async ({
  server,
  openAs,
  openSettings,
}) => {
  const dora = await server.addUser("dora");
  const page = await openSettings(dora);
  const canvas = (page) => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await canvas(page);
  const save = (change) => Promise.all([page.waitForResponse("**/api/me/settings"), change()]);
  await save(() => page.getByLabel("Theme").selectOption("dark"));
  await expect.poll(() => canvas(page)).not.toBe(light);
  await expectAccessible(page);
  await save(() => page.getByRole("switch", { name: "Single-key shortcuts" }).click());
  await save(() => page.getByLabel("Language").selectOption("de"));

  const other = await openAs(dora, "/settings");
  await expect(other.getByRole("heading", { level: 1, name: "Einstellungen" })).toBeVisible();
  await expect.poll(() => canvas(other)).toBe(await canvas(page));
  const isSearchAsked = () =>
    other.evaluate(
      () =>
        !document.body.dispatchEvent(
          new KeyboardEvent("keydown", { key: "/", bubbles: true, cancelable: true }),
        ),
    );
  await expect.poll(isSearchAsked).toBe(false);
  await other.getByRole("switch", { name: "Befehle mit einzelnen Buchstaben" }).click();
  await expect.poll(isSearchAsked).toBe(true);
  expectNoFaults(page);
  expectNoFaults(other);
});

test("an admin adds a user, who can log in until the admin disables them", async ({
  server,
  openAs,
  openSettings,
}) => {
  const page = await openAs(server.admin, "/server", { hasEvents: false });
  // The first login asks for a new password, and after a reload also for the current one.
  await page.reload();
  await page.getByLabel("Current password").fill(server.admin.password);
  await page.getByLabel("New password").fill("the admin's password");
  await page.getByRole("button", { name: "Open my drive" }).click();
  await page.getByRole("region", { name: "Users" }).getByRole("button", { name: "Add" }).click();
  await page.getByLabel("Name", { exact: true }).fill("Carla");
  await page.getByLabel("Storage in GB").fill("5");
  await expectAccessible(page);
  await page.getByRole("dialog").getByRole("button", { name: "Add" }).click();
  await expect(page.getByText("Password for carla")).toBeVisible();
  const password = await page.getByRole("dialog").locator("code").innerText();
  await page.keyboard.press("Escape");
  await expect(page.getByText("0 B of 5 GB")).toBeVisible();
  const first = await openAs({ user: "carla", password }, "/", { hasEvents: false });
  await expect(first.getByLabel("Your name")).toHaveValue("Carla");
  await first.getByLabel("New password").fill("carla's own password");
  await first.getByRole("button", { name: "Open my drive" }).click();
  await expect(first.getByRole("button", { name: "Carla" })).toBeVisible();
  const carla = await openSettings({ user: "carla", password: "carla's own password" });
  await expect(carla.getByRole("link", { name: "Server" }), "only admins see it").toHaveCount(0);

  await page.getByRole("button", { name: "Actions for carla" }).click();
  await page.getByRole("menuitem", { name: "Disable" }).click();
  await page.getByRole("button", { name: "Disable" }).click();
  await expect(page.getByText("Disabled", { exact: true })).toBeVisible();
  await page.reload();
  await expect(page.getByText("admin changed the account of Carla (carla)").first()).toBeVisible();
  await expectAccessible(page);
  await expectLoggedOut(carla);
  expectNoFaults(page);
});

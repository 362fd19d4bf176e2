// User settings, and user administration.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { after, afterEach, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { startServer } from "./server.mjs";

let server, browser;
before(async () => ([server, browser] = await Promise.all([startServer(), startBrowser()])));
afterEach(() => browser.closePages());
after(() => Promise.all([server?.stop(), browser?.close()]));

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
async function assertLoggedOut(page) {
  await page.reload();
  await page.getByRole("heading", { level: 1, name: "Log in" }).waitFor();
}

async function openSettings(user, options) {
  const page = await browser.open(`${server.url}/settings`, options);
  await logIn(page, user);
  await page.getByRole("heading", { level: 1, name: "Settings" }).waitFor();
  return page;
}

test("a user changes their password, and turns on two-factor codes", async () => {
  const anna = await server.addUser("anna");
  const page = await openSettings(anna);
  const other = await openSettings(anna, { size: "phone" });
  await assertAccessible(other);

  await page.getByRole("button", { name: "Change password" }).click();
  await page.getByLabel("Current password").fill("wrong");
  await page.getByLabel("New password").fill("another long password");
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("button", { name: "Change password" }).click();
  await page.getByText("Wrong password or code.").waitFor();
  await page.getByLabel("Current password").fill(anna.password);
  await assertAccessible(page);
  await dialog.getByRole("button", { name: "Change password" }).click();
  await page.getByText("Changed your password").waitFor();
  await assertLoggedOut(other);

  await page.getByRole("button", { name: "Log in with a code: Turn on" }).click();
  await page.getByLabel("Current password").fill("another long password");
  await page.getByRole("button", { name: "Next" }).click();
  await page.getByRole("img", { name: "QR code for the authenticator app" }).waitFor();
  await assertAccessible(page);
  const code = totpCode(await page.getByRole("dialog").locator("code").innerText());
  await page.getByLabel("Code shown in the app").fill(code);
  await page.getByRole("button", { name: "Turn on", exact: true }).click();
  await page.getByText("Save these codes.").waitFor();
  const spare = await page.getByRole("dialog").locator("li code").first().innerText();
  await page.getByRole("button", { name: "Done" }).click();
  await page.getByRole("button", { name: "Log in with a code: Turn off" }).waitFor();

  await other.getByLabel("Name").fill("anna");
  await other.getByLabel("Password").fill("another long password");
  await other.getByRole("button", { name: "Log in" }).click();
  await other.getByLabel("Code from your authenticator app").fill(spare);
  await other.getByRole("button", { name: "Log in" }).click();
  await other.getByRole("heading", { level: 1, name: "Settings" }).waitFor();

  await page.getByRole("button", { name: "Log out everywhere" }).click();
  await page.getByRole("heading", { level: 1, name: "Log in" }).waitFor();
  await assertLoggedOut(other);
  page.faults = page.faults.filter((fault) => !fault.includes("401"));
  assertNoFaults(page);
});

test("each hour of the week can have its own speed limit", async () => {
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
  await enter("Speed 1", "Download limit", "2");
  const work = { window: "mon,tue,wed,thu,fri 08:00-18:00", up: null, down: 2_000_000 };
  assert.deepEqual(await saved(() => hour("Monday, 8:00").dragTo(hour("Friday, 17:00"))), [work]);

  await page.getByRole("button", { name: "Another speed" }).click();
  await enter("Speed 2", "Upload limit", "0.5");
  const night = { window: "mon 00:00-01:00", up: 500_000, down: null };
  assert.deepEqual(await saved(() => page.getByRole("grid").press("Space")), [night, work]);
  await page.reload();
  await page.getByRole("gridcell", { name: "Monday, 0:00, Speed 1", exact: true, selected: true }).waitFor();
  await assertAccessible(page);
  const always = await saved(() => page.getByRole("button", { name: "All week" }).click());
  assert.deepEqual(always, [{ ...night, window: "00:00-24:00" }]);
  assertNoFaults(page);
});

test("theme, language and shortcut settings follow a user to another browser", async () => {
  const dora = await server.addUser("dora");
  const page = await openSettings(dora);
  const canvas = (page) => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await canvas(page);
  const save = (change) => Promise.all([page.waitForResponse("**/api/me/settings"), change()]);
  await save(() => page.getByLabel("Theme").selectOption("dark"));
  assert.notEqual(await canvas(page), light);
  await assertAccessible(page);
  await save(() => page.getByRole("switch", { name: "Single-key shortcuts" }).click());
  await save(() => page.getByLabel("Language").selectOption("de"));

  const other = await browser.open(`${server.url}/settings`);
  await logIn(other, dora);
  await other.getByRole("heading", { level: 1, name: "Einstellungen" }).waitFor();
  assert.equal(await canvas(other), await canvas(page));
  const isSearchAsked = () =>
    other.evaluate(
      () =>
        !document.body.dispatchEvent(
          new KeyboardEvent("keydown", { key: "/", bubbles: true, cancelable: true }),
        ),
    );
  assert.equal(await isSearchAsked(), false);
  await other.getByRole("switch", { name: "Befehle mit einzelnen Buchstaben" }).click();
  assert.equal(await isSearchAsked(), true);
  [page, other].forEach(assertNoFaults);
});

test("an admin adds a user, who can log in until the admin disables them", async () => {
  const page = await browser.open(`${server.url}/server`);
  await logIn(page, server.admin);
  // The first login asks for a new password, and after a reload also for the current one.
  await page.reload();
  await page.getByLabel("Current password").fill(server.admin.password);
  await page.getByLabel("New password").fill("the admin's password");
  await page.getByRole("button", { name: "Open my drive" }).click();
  await page.getByRole("region", { name: "People" }).getByRole("button", { name: "Add" }).click();
  await page.getByLabel("Name", { exact: true }).fill("Carla");
  await page.getByLabel("Storage in GB").fill("5");
  await assertAccessible(page);
  await page.getByRole("dialog").getByRole("button", { name: "Add" }).click();
  await page.getByText("Password for carla").waitFor();
  const password = await page.getByRole("dialog").locator("code").innerText();
  await page.keyboard.press("Escape");
  await page.getByText("0 B of 5 GB").waitFor();
  const carla = await openSettings({ user: "carla", password });
  assert.equal(await carla.getByRole("link", { name: "Server" }).count(), 0, "only admins see it");

  await page.getByRole("button", { name: "Actions for carla" }).click();
  await page.getByRole("menuitem", { name: "Disable" }).click();
  await page.getByRole("button", { name: "Disable" }).click();
  await page.getByText("Disabled", { exact: true }).waitFor();
  await page.reload();
  await page.getByText("admin changed the account of Carla (carla)").first().waitFor();
  await assertAccessible(page);
  await assertLoggedOut(carla);
  assertNoFaults(page);
});

// The settings of a user, and what admins decide for others.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { after, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { startServer } from "./server.mjs";

let server, browser;
before(async () => ([server, browser] = await Promise.all([startServer(), startBrowser()])));
after(() => Promise.all([server?.stop(), browser?.close()]));

/** Returns what an authenticator app shows for a secret. Source: RFC 6238. */
function codeOf(secret) {
  const letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
  const bits = [...secret].map((letter) => letters.indexOf(letter).toString(2).padStart(5, "0")).join("");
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

test("a user changes the password, and then needs a code", async () => {
  const anna = await server.addUser("anna");
  const page = await openSettings(anna);
  const other = await openSettings(anna, { size: "phone" });
  await assertAccessible(other);

  await page.getByRole("button", { name: "Change password" }).click();
  await page.getByLabel("Your present password").fill("wrong");
  await page.getByLabel("New password").fill("another long password");
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("button", { name: "Change password" }).click();
  await page.getByText("The password or the code is wrong.").waitFor();
  await page.getByLabel("Your present password").fill(anna.password);
  await assertAccessible(page);
  await dialog.getByRole("button", { name: "Change password" }).click();
  await page.getByText("Changed your password").waitFor();
  await assertLoggedOut(other);

  await page.getByRole("button", { name: "Log in with a code: Turn on" }).click();
  await page.getByLabel("Your present password").fill("another long password");
  await page.getByRole("button", { name: "Next" }).click();
  await page.getByRole("img", { name: "QR code for the authenticator app" }).waitFor();
  await assertAccessible(page);
  const code = codeOf(await page.getByRole("dialog").locator("code").innerText());
  await page.getByLabel("The code that the app shows now").fill(code);
  await page.getByRole("button", { name: "Turn on", exact: true }).click();
  await page.getByText("Keep these codes.").waitFor();
  const spare = await page.getByRole("dialog").locator("li code").first().innerText();
  await page.getByRole("button", { name: "Done" }).click();
  await page.getByRole("button", { name: "Log in with a code: Turn off" }).waitFor();

  await other.getByLabel("Name").fill("anna");
  await other.getByLabel("Password").fill("another long password");
  await other.getByRole("button", { name: "Log in" }).click();
  await other.getByLabel("Code of your authenticator app").fill(spare);
  await other.getByRole("button", { name: "Log in" }).click();
  await other.getByRole("heading", { level: 1, name: "Settings" }).waitFor();

  await page.getByRole("button", { name: "Log out everywhere" }).click();
  await page.getByRole("heading", { level: 1, name: "Log in" }).waitFor();
  await assertLoggedOut(other);
  page.faults = page.faults.filter((fault) => !fault.includes("401"));
  assertNoFaults(page);
});

test("each hour of the week has a speed of its own", async () => {
  const page = await openSettings(await server.addUser("ben"), { scheme: "dark" });
  /** Returns the windows that the server has after a change. */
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
  await enter("Speed 1", "Download at most", "2");
  const work = { window: "mon,tue,wed,thu,fri 08:00-18:00", up: null, down: 2_000_000 };
  assert.deepEqual(await saved(() => hour("Monday, 8:00").dragTo(hour("Friday, 17:00"))), [work]);

  await page.getByRole("button", { name: "Another speed" }).click();
  await enter("Speed 2", "Upload at most", "0.5");
  const night = { window: "mon 00:00-01:00", up: 500_000, down: null };
  assert.deepEqual(await saved(() => page.getByRole("grid").press("Space")), [night, work]);
  await page.reload();
  await page.getByRole("gridcell", { name: "Monday, 0:00, Speed 1", exact: true, selected: true }).waitFor();
  await assertAccessible(page);
  const always = await saved(() => page.getByRole("button", { name: "All week" }).click());
  assert.deepEqual(always, [{ ...night, window: "00:00-24:00" }]);
  assertNoFaults(page);
});

test("look, language and keys follow a user to another browser", async () => {
  const dora = await server.addUser("dora");
  const page = await openSettings(dora);
  const canvas = (page) => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await canvas(page);
  const save = (change) => Promise.all([page.waitForResponse("**/api/me/settings"), change()]);
  await save(() => page.getByLabel("Look").selectOption("dark"));
  assert.notEqual(await canvas(page), light);
  await assertAccessible(page);
  await save(() => page.getByRole("switch", { name: "Commands by single letters" }).click());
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
  // The first log-in asks for a password.
  await page.getByLabel("The present password").fill(server.admin.password);
  await page.getByLabel("New password").fill("the admin's password");
  await page.getByRole("button", { name: "Open my drive" }).click();
  await page.getByRole("region", { name: "People" }).getByRole("button", { name: "Add" }).click();
  await page.getByLabel("Name", { exact: true }).fill("carla");
  await page.getByLabel("Space in GB").fill("5");
  await assertAccessible(page);
  await page.getByRole("dialog").getByRole("button", { name: "Add" }).click();
  await page.getByText("The password of carla").waitFor();
  const password = await page.getByRole("dialog").locator("code").innerText();
  await page.keyboard.press("Escape");
  await page.getByText("0 B of 5 GB").waitFor();
  const carla = await openSettings({ user: "carla", password });
  assert.equal(await carla.getByRole("link", { name: "Server" }).count(), 0, "only admins see it");

  await page.getByRole("button", { name: "Commands for carla" }).click();
  await page.getByRole("menuitem", { name: "Disable" }).click();
  await page.getByText("Disabled", { exact: true }).waitFor();
  await page.reload();
  await page.getByText("admin changed a user").first().waitFor();
  await assertAccessible(page);
  await assertLoggedOut(carla);
  assertNoFaults(page);
});

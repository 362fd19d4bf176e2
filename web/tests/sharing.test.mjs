// Share links, invitations and stars, from the perspective of both sender and recipient.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, afterEach, before, test } from "node:test";
import { assertAccessible, assertNoFaults, closeWithEscape, logIn, startBrowser } from "./browser.mjs";
import { until } from "./device.mjs";
import { addAsGuest } from "./household.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna;
before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  anna = await server.addUser("anna", "owner");
  await server.send("MKCOL", "/dav/home/Site%20photos");
  await server.put("Site photos/front.txt", "the front door");
});
afterEach(() => browser.closePages());
after(() => Promise.all([server?.stop(), browser?.close()]));

/** Opens `home` as a user. */
async function openHome(user, options) {
  const page = await browser.open(server.url, options);
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await logIn(page, user);
  await page.getByRole("link", { name: "Site photos" }).waitFor();
  return page;
}

const copied = (page) => page.evaluate(() => navigator.clipboard.readText());

test("a link can be created with one click, restricted and revoked", async () => {
  const page = await openHome(anna);
  await page
    .getByRole("button", { name: "Select Site photos" })
    .or(page.getByRole("checkbox", { name: "Select Site photos" }))
    .click();
  await page.keyboard.press("s");
  const dialog = page.getByRole("dialog", { name: "Share “Site photos”" });
  await dialog.getByRole("switch").click();
  await dialog.getByText("Link copied. It expires on").waitFor();
  const link = await copied(page);
  assert.match(link, /^http:\/\/127\.0\.0\.1:\d+\/s\/\S{43}$/);

  const guest = await browser.open(link);
  await guest.getByRole("link", { name: "front.txt" }).waitFor();
  await assertAccessible(guest);
  await dialog.getByRole("combobox", { name: "They can" }).selectOption("both");
  const limit = dialog.getByRole("combobox", { name: "Upload limit" });
  assert.equal(await limit.locator(":checked").textContent(), "10 GiB");
  const changed = page.waitForResponse((response) => response.request().postData()?.includes("upload_bytes"));
  await limit.selectOption("1 GB");
  assert.equal((await (await changed).json()).upload_bytes, 1_000_000_000);
  await dialog.getByRole("button", { name: "Add one" }).click();
  await dialog.getByText("Password copied.").waitFor();
  const password = await copied(page);
  assert.match(password, /^[a-z]+-[a-z]+-\d\d$/);
  await dialog.getByRole("combobox", { name: "Expires" }).selectOption("7");
  await assertAccessible(page);

  await guest.reload();
  await guest.getByLabel("Password").fill(password);
  await guest.getByRole("button", { name: "Open" }).click();
  const file = { name: "mine.txt", mimeType: "text/plain", buffer: Buffer.from("hello") };
  await addAsGuest(guest, file);
  await guest.getByRole("link", { name: "mine.txt" }).waitFor();

  await page.keyboard.press("Escape");
  await page.getByRole("link", { name: "Links I shared" }).click();
  await page
    .getByText("Opened once")
    .or(page.getByText(/Opened \d+ times/))
    .waitFor();
  await page.getByRole("button", { name: "Change: Site photos" }).click();
  await dialog.getByRole("switch").click();
  await dialog.getByText("The link no longer works.").waitFor();
  const gone = await guest.reload();
  assert.equal(gone.status(), 404);
  guest.faults = guest.faults.filter((fault) => !/40[134]/.test(fault));
  [page, guest].forEach(assertNoFaults);
});

/** Chooses *Send* in a file's menu, and returns the link that was copied. */
async function send(page, name) {
  await page.getByRole("button", { name: `More for ${name}` }).click();
  await page.getByRole("menuitem", { name: "Send" }).click();
  await page.getByRole("button", { name: "Create link" }).click();
  await page.getByText("Link copied. It works for one download").waitFor();
  await page.locator("[aria-label='Copy link']:focus").waitFor();
  await assertAccessible(page);
  await closeWithEscape(page);
  return copied(page);
}

test("Send creates a link that works for one download, and keeps the file", async () => {
  await server.put("contract.txt", "signed");
  const page = await openHome(anna);
  const link = await send(page, "contract.txt");
  const guest = await browser.open(link);
  const started = guest.waitForEvent("download");
  await guest.getByRole("link", { name: "Download" }).click();
  assert.equal(await readFile(await (await started).path(), "utf8"), "signed");
  await until(async () => (await fetch(link)).ok, false);
  assert.equal(await (await server.send("GET", "/dav/home/contract.txt")).text(), "signed");
  assertNoFaults(page);
});

test("a one-time link is listed and revoked separately from the file's ordinary link", async () => {
  await server.put("offer.txt");
  const page = await openHome(anna);
  const oneTime = await send(page, "offer.txt");
  await page.getByRole("button", { name: "More for offer.txt" }).click();
  await page.getByRole("menuitem", { name: "Share" }).click();
  await page.getByText("a link with a download limit still works").waitFor();
  await page.getByRole("switch", { checked: false }).click();
  await page.getByText("Link copied. It expires on").waitFor();
  const ordinary = await copied(page);
  await closeWithEscape(page);

  await page.getByRole("link", { name: "Links I shared" }).click();
  const row = page.getByRole("listitem").filter({ hasText: "1 download left" });
  await row.getByRole("button", { name: "Change: offer.txt" }).click();
  await page.getByRole("switch", { checked: true }).click();
  await page.getByText("The link no longer works.").waitFor();
  assert.deepEqual([(await fetch(oneTime)).status, (await fetch(ordinary)).status], [404, 200]);
  assertNoFaults(page);
});

test("the Share button shares the selection, or the folder if nothing is selected", async () => {
  await server.put("menu.txt");
  const page = await openHome(anna);
  const share = page.getByRole("button", { name: "Share", exact: true });
  await share.click();
  await page.getByRole("dialog", { name: "Share “home”" }).getByRole("button", { name: "Close" }).click();
  await page.getByRole("checkbox", { name: "Select menu.txt" }).click();
  await share.click();
  await page.getByRole("dialog", { name: "Share “menu.txt”" }).getByRole("button", { name: "Close" }).click();
  await page.getByRole("checkbox", { name: "Select Site photos" }).click();
  await page.getByRole("button", { name: "Share", exact: true, disabled: true }).waitFor();
  assertNoFaults(page);
});

test("someone without an account joins a new project through an invitation link", async () => {
  const page = await openHome(anna);
  await page.getByRole("button", { name: "New project" }).click();
  await page.getByLabel("Name").fill("Rowing club");
  await page.getByRole("button", { name: "Create project" }).click();
  await page.getByRole("heading", { level: 1, name: "Rowing club" }).waitFor();
  await page.getByRole("button", { name: "Share" }).click();
  await page.getByRole("button", { name: "Invite someone to Rowing club" }).click();
  await page.getByRole("combobox", { name: "Role" }).selectOption("viewer");
  await assertAccessible(page);
  await page.getByRole("button", { name: "Copy invitation link" }).click();
  await page.getByText("Link copied.").waitFor();

  const guest = await browser.open(await copied(page));
  await guest.getByRole("heading", { name: "anna invites you to Rowing club" }).waitFor();
  await assertAccessible(guest);
  await guest.getByLabel("Your name").fill("fay");
  await guest.getByLabel("Choose a password").fill("a long password");
  await guest.getByRole("button", { name: "Sign up and join" }).click();
  await guest.getByText("Welcome to Rowing club.").waitFor();
  await guest.getByRole("heading", { level: 1, name: "Rowing club" }).waitFor();
  assert.equal(await guest.getByRole("button", { name: "Share" }).count(), 0, "a viewer shares nothing");

  await page.getByLabel("User name").fill("adm");
  await page.getByLabel("User name").fill("admin");
  await page.getByRole("dialog").getByRole("button", { name: "Add" }).click();
  await page.getByText("admin was added to the project.").waitFor();
  guest.faults = guest.faults.filter((fault) => !fault.includes(server.url));
  [page, guest].forEach(assertNoFaults);
});

test("a star follows a renamed file", async () => {
  const page = await openHome(anna);
  await page.getByRole("link", { name: "Site photos" }).click({ button: "right" });
  await page.getByRole("menuitem", { name: "Add star" }).click();
  await page.getByRole("img", { name: "Starred" }).waitFor();
  await server.send("MOVE", "/dav/home/Site%20photos", {
    headers: { Destination: `${server.url}/dav/home/Photos%20of%20the%20site` },
  });
  await page.getByRole("link", { name: "Starred" }).click();
  await page.getByRole("link", { name: "Photos of the site" }).click();
  await page.getByRole("link", { name: "front.txt" }).waitFor();
  assertNoFaults(page);
});

test("the link to a deleted file can be revoked", async () => {
  const by = await server.addUser("ida");
  await server.put("draft.txt");
  await server.send("POST", "/api/projects/home/shares", { by, body: { path: "draft.txt" } });
  await server.send("DELETE", "/dav/home/draft.txt");
  const page = await browser.open(`${server.url}/links`);
  await logIn(page, by);
  await page.getByText("Deleted item from home").waitFor();
  await page.getByRole("button", { name: "Revoke" }).click();
  await page.getByText("No links yet").waitFor();
  assert.deepEqual((await (await server.send("GET", "/api/shares", { by })).json()).items, []);
  assertNoFaults(page);
});

// Share links, invitations and stars, from the perspective of both sender and recipient.

import { readFile } from "node:fs/promises";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { closeWithEscape } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";
import { addAsGuest } from "./household.mjs";

const test = base.extend({
  /** Opens `home` as a user. */
  openHome: ({ openAs }, use) =>
    use(async (user, options) => {
      const page = await openAs(user, "/", {
        permissions: ["clipboard-read", "clipboard-write"],
        ...options,
      });
      await expect(page.getByRole("link", { name: "Site photos" })).toBeVisible();
      return page;
    }),
});

test.use({ roles: { anna: "owner" } });

test.beforeEach(async ({ server }) => {
  await server.send("MKCOL", "/dav/home/Site%20photos");
  await server.put("Site photos/front.txt", "the front door");
});

const copied = (page) => page.evaluate(() => navigator.clipboard.readText());

test("a link can be created with one click, restricted and revoked @gate", async ({
  anna,
  open,
  openHome,
}) => {
  const page = await openHome(anna);
  await page
    .getByRole("button", { name: "Select Site photos" })
    .or(page.getByRole("checkbox", { name: "Select Site photos" }))
    .click();
  await page.keyboard.press("s");
  const dialog = page.getByRole("dialog", { name: "Share “Site photos”" });
  await dialog.getByRole("switch").click();
  await expect(dialog.getByText("Link copied. It expires on")).toBeVisible();
  const link = await copied(page);
  expect(link).toMatch(/^http:\/\/127\.0\.0\.1:\d+\/s\/\S{43}$/);

  const guest = await open(link);
  await expect(guest.getByRole("link", { name: "front.txt" })).toBeVisible();
  await expectAccessible(guest);
  await dialog.getByRole("combobox", { name: "They can" }).selectOption("both");
  const limit = dialog.getByRole("combobox", { name: "Upload limit" });
  await expect(limit.locator(":checked")).toHaveText("10 GiB");
  const changed = page.waitForResponse((response) => response.request().postData()?.includes("upload_bytes"));
  await limit.selectOption("1 GB");
  expect((await (await changed).json()).upload_bytes).toBe(1_000_000_000);
  await dialog.getByRole("button", { name: "Add one" }).click();
  await expect(dialog.getByText("Password copied.")).toBeVisible();
  const password = await copied(page);
  expect(password).toMatch(/^[a-z]+-[a-z]+-\d\d$/);
  await dialog.getByRole("combobox", { name: "Expires" }).selectOption("7");
  await expectAccessible(page);

  await guest.reload();
  await guest.getByLabel("Password").fill(password);
  await guest.getByRole("button", { name: "Open" }).click();
  const file = { name: "mine.txt", mimeType: "text/plain", buffer: Buffer.from("hello") };
  await addAsGuest(guest, file);
  await expect(guest.getByRole("link", { name: "mine.txt" })).toBeVisible();

  await page.keyboard.press("Escape");
  await page.getByRole("link", { name: "Links I shared" }).click();
  await expect(page.getByText("Opened once").or(page.getByText(/Opened \d+ times/))).toBeVisible();
  await page.getByRole("button", { name: "Change: Site photos" }).click();
  await dialog.getByRole("switch").click();
  await expect(dialog.getByText("The link no longer works.")).toBeVisible();
  const gone = await guest.reload();
  expect(gone.status()).toBe(404);
  expectNoFaults(page);
  expectNoFaults(guest, { except: /40[134]/ });
});

test("members see the links of others and of parent folders, and an owner revokes them", async ({
  server,
  anna,
  ben,
  openAs,
}) => {
  const share = async (by, path) =>
    (await server.send("POST", "/api/projects/home/shares", { by, body: { path } })).json();
  await share(server.admin, "Site photos");
  const { token } = await share(anna, "Site photos/front.txt");
  await share(anna, "Site photos/front.txt");
  await server.put("Site photos/back.txt");
  const openShare = async (page) => {
    await page.getByRole("button", { name: "More for front.txt" }).click();
    await page.getByRole("menuitem", { name: "Share" }).click();
    return page.getByRole("region", { name: "Other links" });
  };

  const editor = await openAs(ben, "/p/home/Site%20photos", { size: "phone", scheme: "dark" });
  for (const name of ["Link", "Folder link"])
    await expect(editor.getByRole("img", { name, exact: true })).toBeVisible();
  const seen = await openShare(editor);
  await expect(editor.getByText("Off, but other links still work.")).toBeVisible();
  await expect(seen.getByRole("listitem")).toHaveCount(3);
  await expect(seen.getByRole("button")).toHaveCount(0);
  await expectAccessible(editor);

  const page = await openAs(anna, "/p/home/Site%20photos");
  const revoke = async (path) => {
    await page.getByRole("button", { name: `Remove: ${path}`, exact: true }).press("Enter");
    await page.getByRole("button", { name: "Remove", exact: true }).press("Enter");
  };
  const others = await openShare(page);
  await page.getByRole("switch", { checked: true }).click();
  await expect(page.getByRole("switch")).not.toBeChecked();
  await expect(others.getByRole("listitem")).toHaveCount(2);
  await revoke("Site photos/front.txt");
  await expect(others.getByRole("listitem")).toHaveText([/Site photos.*Added by admin/]);
  expect((await fetch(`${server.url}/s/${token}`)).status).toBe(404);
  await closeWithEscape(page);

  await page.goto(`${server.url}/projects/home`);
  await revoke("Site photos");
  await expect(page.getByText("Nothing in this project is shared with a link.")).toBeVisible();
  await page.goBack();
  await openShare(page);
  await expect(page.getByText("Only members of the project can open this.")).toBeVisible();
  expectNoFaults(page);
  expectNoFaults(editor);
});

/** Chooses *Send* in a file's menu, and returns the link that was copied. */
async function send(page, name) {
  await page.getByRole("button", { name: `More for ${name}` }).click();
  await page.getByRole("menuitem", { name: "Send" }).click();
  await page.getByRole("button", { name: "Add link" }).click();
  await expect(page.getByText("Link copied. It works for one download")).toBeVisible();
  await expect(page.locator("[aria-label='Copy link']:focus")).toBeVisible();
  await expectAccessible(page);
  await closeWithEscape(page);
  return copied(page);
}

test("Send creates a link that works for one download, and keeps the file", async ({
  server,
  anna,
  open,
  openHome,
}) => {
  await server.put("contract.txt", "signed");
  const page = await openHome(anna);
  const link = await send(page, "contract.txt");
  const guest = await open(link);
  const started = guest.waitForEvent("download");
  await guest.getByRole("link", { name: "Download" }).click();
  expect(await readFile(await (await started).path(), "utf8")).toBe("signed");
  await expect.poll(async () => (await fetch(link)).ok).toBe(false);
  await expect.poll(() => server.text("contract.txt")).toBe("signed");
  expectNoFaults(page);
});

test("a one-time link is listed and revoked separately from the file's ordinary link", async ({
  server,
  anna,
  openHome,
}) => {
  await server.put("offer.txt");
  const page = await openHome(anna);
  const oneTime = await send(page, "offer.txt");
  await page.getByRole("button", { name: "More for offer.txt" }).click();
  await page.getByRole("menuitem", { name: "Share" }).click();
  await expect(page.getByText("Off, but other links still work.")).toBeVisible();
  await page.getByRole("switch", { checked: false }).click();
  await expect(page.getByText("Link copied. It expires on")).toBeVisible();
  const ordinary = await copied(page);
  await closeWithEscape(page);

  await page.getByRole("link", { name: "Links I shared" }).click();
  const row = page.getByRole("listitem").filter({ hasText: "1 download left" });
  await row.getByRole("button", { name: "Change: offer.txt" }).click();
  await page.getByRole("switch", { checked: true }).click();
  await expect(page.getByText("The link no longer works.")).toBeVisible();
  expect((await fetch(oneTime)).status).toBe(404);
  expect((await fetch(ordinary)).status).toBe(200);
  expectNoFaults(page);
});

test("the Share button shares the selection, or the folder if nothing is selected", async ({
  server,
  anna,
  openHome,
}) => {
  await server.put("menu.txt");
  const page = await openHome(anna);
  const share = page.getByRole("button", { name: "Share", exact: true });
  await share.click();
  await page.getByRole("dialog", { name: "Share “home”" }).getByRole("button", { name: "Close" }).click();
  await page.getByRole("checkbox", { name: "Select menu.txt" }).click();
  await share.click();
  await page.getByRole("dialog", { name: "Share “menu.txt”" }).getByRole("button", { name: "Close" }).click();
  await page.getByRole("checkbox", { name: "Select Site photos" }).click();
  await expect(page.getByRole("button", { name: "Share", exact: true, disabled: true })).toBeVisible();
  expectNoFaults(page);
});

test("someone without an account joins a new project through an invitation link @gate", async ({
  server,
  anna,
  open,
  openHome,
}) => {
  const page = await openHome(anna);
  await page.getByRole("button", { name: "Add a project" }).click();
  await page.getByLabel("Name").fill("Rowing club");
  await page.getByRole("button", { name: "Add project" }).click();
  await expect(page.getByRole("heading", { level: 1, name: "Rowing club" })).toBeVisible();
  await page.getByRole("button", { name: "Share" }).click();
  await page.getByRole("button", { name: "Invite someone to Rowing club" }).click();
  await page.getByRole("combobox", { name: "Role" }).selectOption("viewer");
  await expectAccessible(page);
  await page.getByRole("button", { name: "Copy invitation link" }).click();
  await expect(page.getByText("Link copied.")).toBeVisible();

  const guest = await open(await copied(page));
  await expect(guest.getByRole("heading", { name: "anna invites you to Rowing club" })).toBeVisible();
  await expectAccessible(guest);
  await guest.getByLabel("Your name").fill("fay");
  await guest.getByLabel("Choose a password").fill("a long password");
  await guest.getByRole("button", { name: "Sign up and join" }).click();
  await expect(guest.getByText("Welcome to Rowing club (anna).")).toBeVisible();
  await expect(guest.getByRole("heading", { level: 1, name: "Rowing club" })).toBeVisible();
  await expect(guest.getByRole("button", { name: "Share" }), "a viewer shares nothing").toHaveCount(0);

  await page.getByLabel("User name").fill("adm");
  await page.getByLabel("User name").fill("admin");
  await page.getByRole("dialog").getByRole("button", { name: "Add" }).click();
  await expect(page.getByText("admin was added to the project.")).toBeVisible();
  guest.faults = guest.faults.filter((fault) => !fault.includes(server.url));
  expectNoFaults(page);
  expectNoFaults(guest);
});

test("a star follows a renamed file", async ({ server, anna, openHome }) => {
  const page = await openHome(anna);
  await page.getByRole("link", { name: "Site photos" }).click({ button: "right" });
  await page.getByRole("menuitem", { name: "Add star" }).click();
  await expect(page.getByRole("img", { name: "Starred" })).toBeVisible();
  await server.send("MOVE", "/dav/home/Site%20photos", {
    headers: { Destination: `${server.url}/dav/home/Photos%20of%20the%20site` },
  });
  await page.getByRole("link", { name: "Starred" }).click();
  await page.getByRole("link", { name: "Photos of the site" }).click();
  await expect(page.getByRole("link", { name: "front.txt" })).toBeVisible();
  expectNoFaults(page);
});

test("the link to a deleted file can be revoked", async ({ server, openAs }) => {
  const by = await server.addUser("ida");
  await server.put("draft.txt");
  await server.send("POST", "/api/projects/home/shares", { by, body: { path: "draft.txt" } });
  await server.send("DELETE", "/dav/home/draft.txt");
  const page = await openAs(by, "/links");
  await expect(page.getByText("draft.txt from home")).toBeVisible();
  await expect(page.getByText("This link has ended, because its item was deleted")).toBeVisible();
  await page.getByRole("button", { name: "Remove" }).click();
  await expect(page.getByText("No links yet")).toBeVisible();
  await expect.poll(async () => (await server.json("/api/shares", by)).items).toEqual([]);
  expectNoFaults(page);
});

test("a link to a whole project is created only after a question", async ({ server, anna, openAs }) => {
  const page = await openAs(anna, "/p/home");
  await page.getByRole("button", { name: "Share", exact: true }).click();
  const dialog = page.getByRole("dialog", { name: "Share “home”" });
  await dialog.getByRole("switch").click();
  await expect(dialog.getByRole("alert")).toContainText("every file in this project");
  await expectAccessible(page);
  expect((await server.json("/api/projects/home/shares")).items).toEqual([]);

  await dialog.getByRole("button", { name: "Share everything" }).click();
  await expect(dialog.getByRole("switch", { checked: true })).toBeFocused();
  expect((await server.json("/api/projects/home/shares")).items).toHaveLength(1);
  expectNoFaults(page);
});

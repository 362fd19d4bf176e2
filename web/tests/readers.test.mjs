// Every screen shows the server's answer to "who can read this?", and follows its changes.

import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { closeWithEscape, routeFirst } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";
import { addAsGuest } from "./household.mjs";
import { button, link, row } from "./locators.mjs";

const test = base.extend({
  asAnna: ({ server, anna }, use) =>
    use(async (method, path, body) => {
      const text = await (await server.send(method, `/api/${path}`, { by: anna, body })).text();
      return text && JSON.parse(text);
    }),

  /** The API path of Anna's project `Trip`, which has the folder `Inbox` and the file `plan.txt`. */
  trip: async ({ server, anna, asAnna }, use) => {
    const { id } = await asAnna("POST", "projects", { name: "Trip" });
    await server.send("MKCOL", "/dav/Trip/Inbox", { by: anna });
    await server.send("PUT", "/dav/Trip/plan.txt", { by: anna, body: "north" });
    await use(`projects/${id}`);
  },
});

const permissions = ["clipboard-read", "clipboard-write"];
const invitations = (scope) => scope.getByRole("listitem").filter({ hasText: "Invitation as" });

async function openShareDialog(page, name) {
  await button(page, `More for ${name}`).click();
  await page.getByRole("menuitem", { name: "Share" }).click();
  return page.getByRole("dialog", { name: `Share “${name}”` });
}

test("open pages follow invitations, members and links @gate", async ({
  server,
  anna,
  ben,
  trip,
  asAnna,
  openAs,
}) => {
  const [folder, project] = [await openAs(anna, "/p/Trip"), await openAs(anna, `/${trip}`)];
  await expect(link(folder, "Only you · Manage")).toBeVisible();
  await expect(project.getByText("Nothing in this project is shared with a link.")).toBeVisible();

  const invite = await asAnna("POST", `${trip}/invites`, { role: "viewer" });
  await expect(link(folder, "You · 1 invitation · Manage")).toBeVisible();
  await expect(invitations(project)).toHaveText([/Invitation as Viewer/]);
  const dialog = await openShareDialog(folder, "plan.txt");
  await expect(dialog.getByText("people who accept an invitation")).toBeVisible();

  await server.send("POST", `/api/invites/${invite.link.split("/").pop()}/accept`, { by: ben, body: {} });
  await expect(button(project, "ben: Viewer")).toBeVisible();
  await expect(invitations(project)).toHaveCount(0);
  await expect(dialog.getByRole("listitem")).toHaveText([/You/, /ben/]);
  await expect(dialog.getByText("Only members of the project can open this.")).toBeVisible();

  await asAnna("POST", `${trip}/shares`, { path: "" });
  await expect(dialog.getByText("Off, but other links still work.")).toBeVisible();
  await expect(button(project, "Remove: Trip")).toBeVisible();
  await closeWithEscape(folder);
  await link(folder, "Inbox").click();
  await expect(folder.getByRole("heading", { level: 1, name: "Inbox" })).toBeVisible();
  await expect(link(folder, "2 members · 1 link · Manage")).toBeVisible();
  expectNoFaults(folder);
});

test("a moved file names the people who can still read its earlier versions", async ({
  server,
  anna,
  ben,
  trip,
  openAs,
}) => {
  await server.send("PUT", "/dav/home/list.txt", { by: ben, body: "milk" });
  await server.change([{ op: "rename", path: "list.txt", to: "list.txt", to_project: "Trip" }], anna);
  const page = await openAs(anna, "/p/Trip");
  const notice = /admin and ben may still be able to read earlier versions/;
  const dialog = await openShareDialog(page, "list.txt");
  await expect(dialog.getByText(notice)).toBeVisible();
  await expect(dialog.getByText("Only members")).toHaveCount(0);
  await expectAccessible(page);
  await closeWithEscape(page);
  expectNoFaults(page);

  await link(page, "You · 2 more for earlier versions · Manage").click();
  await expect(page).toHaveURL(new RegExp(trip));
  await expect(page.getByText(notice)).toBeVisible();
});

test("a person can be added after the suggestions have failed", async ({ anna, ben: _ben, trip, openAs }) => {
  const page = await openAs(anna, `/${trip}`, { hasWorker: false });
  await button(page, "Invite").click();
  await routeFirst(page, "**/api/people?*", (route) => route.abort());
  await page.getByRole("dialog").locator("input[name=user]").fill("ben");
  await button(page, "Add").click();
  await expect(button(page, "ben: Editor")).toBeAttached();
  // The page also asks for the folder that the project was made from.
  expectNoFaults(page, { except: /net::ERR_|status of 404/ });
});

test("invitations name their role, and can be withdrawn wherever members are", async ({
  server,
  anna,
  ben: _ben,
  trip,
  asAnna,
  openAs,
}) => {
  const status = async (url) => (await fetch(`${server.url}/api/invites/${url.split("/").pop()}`)).status;
  const page = await openAs(anna, `/${trip}`, { permissions, size: "phone", scheme: "dark" });
  async function invite(role) {
    await button(page, "Copy invitation link").click();
    await expect(page.getByText(`the person you’re inviting as ${role}.`)).toBeVisible();
    return page.evaluate(() => navigator.clipboard.readText());
  }

  await button(page, "Invite").click();
  const dialog = page.getByRole("dialog");
  const asEditor = await invite("Editor");
  await page.getByRole("combobox", { name: "Role" }).selectOption("viewer");
  await expect(page.getByText("Link copied.")).toHaveCount(0);
  const asViewer = await invite("Viewer");
  await expect(invitations(dialog)).toHaveCount(2);
  await expectAccessible(page);
  await button(dialog, "Withdraw: Invitation as Editor").press("Enter");
  await expect(invitations(dialog)).toHaveText([/Viewer/]);
  expect([await status(asEditor), await status(asViewer)]).toEqual([404, 200]);
  await closeWithEscape(page);

  await asAnna("POST", `${trip}/members`, { user: "ben", role: "viewer" });
  await button(page, "ben: Viewer").click();
  await page.getByRole("menuitem", { name: "Remove" }).click();
  await expect(dialog.getByText("This also withdraws 1 open invitation")).toBeVisible();
  await button(dialog, "Remove").click();
  await expect(invitations(page)).toHaveCount(0);
  expect(await status(asViewer)).toBe(404);

  const asOwner = (await asAnna("POST", `${trip}/invites`, { role: "owner" })).link;
  await link(page, "Show files").click();
  await button(await openShareDialog(page, "Inbox"), "Withdraw: Invitation as Owner").click();
  await expect(invitations(page)).toHaveCount(0);
  expect(await status(asOwner)).toBe(404);
});

test("a link setting that was not saved goes back to its real value", async ({
  anna,
  trip,
  asAnna,
  openAs,
}) => {
  const page = await openAs(anna, "/p/Trip", { permissions, hasWorker: false });
  const dialog = await openShareDialog(page, "Inbox");
  await dialog.getByRole("switch").click();
  const [kind, expiry] = ["They can", "Expires"].map((name) => dialog.getByRole("combobox", { name }));
  await routeFirst(page, "**/shares/*", (route) => route.fulfill({ status: 500, json: {} }), 2);
  await kind.selectOption("upload");
  await expect(kind).toHaveValue("read");
  await expiry.selectOption("1");
  await expect(expiry).toHaveValue("now");

  await button(dialog, "Copy link").click();
  await expect(dialog.getByText("Link copied.")).toBeVisible();
  await expect(dialog.getByRole("alert")).toContainText("The change was not saved.");
  await expectAccessible(page);
  const [saved] = (await asAnna("GET", `${trip}/shares`)).items;
  expect(saved.kind).toBe("read");
  expect(Math.round((new Date(saved.expires) - new Date(saved.created_at)) / 86_400_000)).toBe(30);
});

test("the share dialog follows a link whose response was lost, or that was removed elsewhere", async ({
  anna,
  trip,
  asAnna,
  openAs,
}) => {
  const page = await openAs(anna, "/p/Trip", { permissions, hasWorker: false });
  const dialog = await openShareDialog(page, "Inbox");
  await routeFirst(page, "**/projects/*/shares", (route) => route.fetch().then(() => route.abort()));
  await dialog.getByRole("switch").click();
  await expect(dialog.getByRole("alert")).toContainText("The server did not confirm the change.");
  await expect(dialog.getByRole("switch")).toBeChecked();

  await button(dialog, "Copy link").click();
  await expect(dialog.getByText("Link copied.")).toBeVisible();
  const [share] = (await asAnna("GET", `${trip}/shares`)).items;
  await asAnna("DELETE", `${trip}/shares/${share.id}`);
  await expect(dialog.getByText("Only members of the project can open this.")).toBeVisible();
});

test("the open file of a removed member closes", async ({ ben, trip, asAnna, openAs }) => {
  await asAnna("POST", `${trip}/members`, { user: "ben", role: "editor" });
  const page = await openAs(ben, "/p/Trip (anna)?open=plan.txt");
  await expect(page.getByRole("textbox", { name: "plan.txt" })).toHaveValue("north");
  await asAnna("DELETE", `${trip}/members/ben`);
  await expect(page.getByRole("textbox", { name: "plan.txt" })).toHaveCount(0);
  await expect(page.getByText("This folder does not exist")).toBeVisible();
});

test("earlier uploads become readable only after a question", async ({
  server,
  anna,
  trip,
  asAnna,
  open,
  openAs,
}) => {
  const share = await asAnna("POST", `${trip}/shares`, { path: "Inbox", kind: "upload" });
  const guest = await open(share.link);
  await addAsGuest(guest, { name: "passport.txt", mimeType: "text/plain", buffer: Buffer.from("mine") });
  await expect(guest.getByText("1 file arrived")).toBeVisible();
  const isReadable = async () => (await fetch(new URL(`${share.link}/passport.txt`, server.url))).ok;

  const page = await openAs(anna, "/p/Trip", { size: "phone" });
  const dialog = await openShareDialog(page, "Inbox");
  const kind = dialog.getByRole("combobox", { name: "They can" });
  await kind.selectOption("both");
  await expect(dialog.getByRole("alert")).toContainText("Guests who added files to “Inbox”");
  await expect(kind).toHaveValue("upload");
  await expectAccessible(page);
  await button(dialog, "Cancel").click();
  expect(await isReadable()).toBe(false);

  await kind.selectOption("both");
  await button(dialog, "Show their files").click();
  await expect(kind).toHaveValue("both");
  expect(await isReadable()).toBe(true);
});

test("a move asks before a link or an invitation reaches the files", async ({
  anna,
  trip,
  asAnna,
  openAs,
}) => {
  await asAnna("POST", `${trip}/shares`, { path: "Inbox" });
  const { id } = await asAnna("POST", "projects", { name: "Club" });
  await asAnna("POST", `projects/${id}/invites`, {});
  const page = await openAs(anna, "/p/Trip");
  const effects = page.getByRole("dialog").getByRole("listitem");

  await row(page, "plan.txt").dragTo(link(page, "Club"));
  await expect(effects).toHaveText([/The destination has an open invitation/]);
  await closeWithEscape(page);
  await row(page, "plan.txt").dragTo(row(page, "Inbox"));
  await expect(effects).toHaveText([/The destination is shared with a link/]);
  await button(page.getByRole("dialog", { name: "Move to a shared folder?" }), "Move").click();
  await expect(page.getByText("Moved to “Inbox”")).toBeVisible();
  expectNoFaults(page);
});

test("the links of a removed app password end, and their owner sees that", async ({
  server,
  anna,
  trip,
  asAnna,
  openAs,
}) => {
  const { token } = await asAnna("POST", "tokens", { name: "Phone", scopes: "admin" });
  const by = { user: "anna", password: token };
  const share = await (
    await server.send("POST", `/api/${trip}/shares`, { by, body: { path: "plan.txt" } })
  ).json();
  const page = await openAs(anna, "/devices");
  await button(page, "Actions for Phone").click();
  await page.getByRole("menuitem", { name: "Remove" }).click();
  await expect(page.getByLabel("Also end the link that was made there")).toBeChecked();
  await button(page, "Remove").click();
  await expect(page.getByText("Removed “Phone”")).toBeVisible();
  expect((await fetch(new URL(share.link, server.url))).status).toBe(404);

  await link(page, "Links I shared").click();
  await expect(page.getByText("This link has ended.")).toBeVisible();
  await expect(page.getByRole("button", { name: "Copy link" })).toHaveCount(0);
  await expectAccessible(page);
  await link(page, "Trip").click();
  const dialog = await openShareDialog(page, "plan.txt");
  await expect(dialog.getByText("Only members of the project can open this.")).toBeVisible();
  await closeWithEscape(page);
  await link(page, "Only you · Manage").click();
  await expect(page.getByText("This link has ended.")).toBeVisible();
});

test("a guest's open page explains that its link has gained a password, or has ended", async ({
  trip,
  asAnna,
  open,
}) => {
  const share = await asAnna("POST", `${trip}/shares`, { path: "" });
  const page = await open(share.link);
  page.on("download", () => page.faults.push("a download"));
  await expect(link(page, "plan.txt")).toBeVisible();

  await asAnna("PATCH", `${trip}/shares/${share.id}`, { password: "open sesame" });
  await link(page, "Download all").click();
  await page.getByLabel("Password").fill("open sesame");
  await button(page, "Open").click();
  await expect(link(page, "plan.txt")).toBeVisible();

  await asAnna("DELETE", `${trip}/shares/${share.id}`);
  await link(page, "plan.txt").click();
  await expect(page.getByRole("heading", { name: "This link does not work" })).toBeVisible();
  await expect(page.getByText("plan.txt")).toHaveCount(0);
  expectNoFaults(page, { except: /status of 40[134]/ });
});

// Sharing a folder with a person, managing the project that it becomes, and moving files between projects.

import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { closeWithEscape, routeFirst } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";
import { button, link, row } from "./locators.mjs";

const test = base.extend({
  asAnna: ({ server, anna }, use) =>
    use(async (method, path, body) => (await server.send(method, path, { by: anna, body })).json()),

  /** The ID of a project that Anna shares with Cleo, who is not a member of `home`. */
  club: async ({ server, asAnna }, use) => {
    const { id } = await asAnna("POST", "/api/projects", { name: "Club" });
    await server.addUser("cleo");
    await asAnna("POST", `/api/projects/${id}/members`, { user: "cleo", role: "editor" });
    await server.send("DELETE", "/api/projects/home/members/cleo");
    await use(id);
  },
});

/** Returns the HTTP status that a visitor of a share link gets. */
const linkStatus = async (server, share) => (await fetch(new URL(share.link, server.url))).status;

// `home` has three members in all tests: the admin, Anna and Ben.
test.beforeEach(async ({ server, anna: _anna, ben }) => {
  await server.send("PATCH", "/api/me", { by: ben, body: { display_name: "Ben Berg" } });
});

test("a person gets one folder of a private project, and its link keeps working @gate", async ({
  server,
  anna,
  ben,
  openAs,
  asAnna,
}) => {
  await server.send("MKCOL", "/dav/private/Trip", { by: anna });
  await server.send("PUT", "/dav/private/Trip/plan.txt", { by: anna, body: "north" });
  const share = await asAnna("POST", "/api/projects/private/shares", { path: "Trip" });
  const [page, other] = [await openAs(anna, "/p/private"), await openAs(ben, "/")];
  await button(page, "More for Trip").click();
  await page.getByRole("menuitem", { name: "Share" }).click();
  await button(page, "Share this folder with a person").click();
  await expect(page.getByText("will move out of “private”")).toBeVisible();
  await expectAccessible(page);

  await page.getByLabel("User name").fill("bne");
  await button(page.getByRole("dialog"), "Share").click();
  await expect(page.getByText("Nobody has the user name “bne”")).toBeVisible();
  await server.send("GET", "/dav/private/Trip/plan.txt", { by: anna });
  await page.getByLabel("User name").fill("Ben");
  await button(page.getByRole("dialog"), "Share").click();
  await expect(page.getByText("Ben Berg was added")).toBeVisible();
  await closeWithEscape(page);
  await expect(page.getByRole("heading", { level: 1, name: "Trip" })).toBeVisible();

  await link(other, "Trip (anna)").click();
  await expect(link(other, "plan.txt")).toBeVisible();
  await expect
    .poll(async () => (await fetch(new URL(`${share.link}/plan.txt`, server.url))).text())
    .toBe("north");
  await server.send("DELETE", "/dav/Trip (anna)/plan.txt", { by: ben });
  await link(page, "Deleted files").click();
  await expect(page.getByText("deleted by Ben Berg")).toBeVisible();
  expectNoFaults(page);
  expectNoFaults(other);
});

test("a folder stays in place if the password prompt for an invitation is closed", async ({
  server,
  anna,
  openAs,
}) => {
  await server.send("MKCOL", "/dav/private/Trip", { by: anna });
  const page = await openAs(anna, "/p/private", { hasWorker: false });
  // This is the server's response to a session that is older than 10 minutes.
  await routeFirst(page, /split\?for_invite=true/, (route) =>
    route.fulfill({ status: 403, json: { code: "recent-login-required" } }),
  );
  await button(page, "More for Trip").click();
  await page.getByRole("menuitem", { name: "Share" }).click();
  await button(page, "Share this folder with a person").click();
  await button(page, "Copy invitation link").click();
  await button(page.getByRole("dialog", { name: "Log in" }), "Close").click();
  await expect(page.getByText("Nothing was changed.")).toBeVisible();

  await button(page, "Copy invitation link").click();
  await expect(page.getByText("the person you’re inviting")).toBeVisible();
});

test("a locked file that keeps a folder from being shared is named", async ({ server, ben, openAs }) => {
  await server.send("MKCOL", "/dav/home/Taxes");
  await server.put("Taxes/return.odt");
  const body = `<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>`;
  await server.send("LOCK", "/dav/home/Taxes/return.odt", { by: ben, body });
  const page = await openAs(server.admin, "/p/home");
  await button(page, "More for Taxes").click();
  await page.getByRole("menuitem", { name: "Share" }).click();
  await button(page, "Share this folder with a person").click();
  await button(page, "Copy invitation link").click();
  await expect(page.getByText("“Taxes/return.odt” is open or locked")).toBeVisible();
});

test("the project page asks before it changes rights, and renames and deletes", async ({
  server,
  anna,
  openAs,
  asAnna,
}) => {
  const { id } = await asAnna("POST", "/api/projects", { name: "Clbu" });
  const members = `/api/projects/${id}/members`;
  await asAnna("POST", members, { user: "ben", role: "editor" });
  const roles = async () => (await asAnna("GET", members)).items.map(({ role }) => role);
  const page = await openAs(anna, "/p/Clbu");
  const dialog = page.getByRole("dialog");
  await page.getByRole("link", { name: "2 members" }).click();
  await button(page, "Ben Berg: Editor").click();
  await page.getByRole("menuitem", { name: "Viewer" }).click();
  await expect(dialog.getByText("Their links will stop working")).toBeVisible();
  await expect.poll(roles).toEqual(["owner", "editor"]);
  await button(dialog, "Change access").click();
  await button(page, "Ben Berg: Viewer").click();
  await page.getByRole("menuitem", { name: "Remove" }).click();
  await button(dialog, "Remove").click();
  await expect(page.getByText("Removed Ben Berg")).toBeVisible();
  await expect.poll(roles).toEqual(["owner"]);

  await page.reload();
  await button(page, "Rename").click();
  await dialog.getByRole("textbox").fill("Club");
  await button(dialog, "Save").click();
  await expect(link(page, "Club")).toBeVisible();
  await expectAccessible(page);
  await button(page, "Remove").click();
  await button(dialog, "Remove").click();
  await expect(link(page, "Club")).toHaveCount(0);
  await page.getByRole("button", { name: "Undo" }).click();
  await expect(link(page, "Club")).toBeVisible();
  // The project was not made from a folder, so it has no origin.
  expectNoFaults(page, { except: /status of 404/ });

  const admin = await openAs(server.admin, "/server");
  await expect(admin.getByText("anna removed Ben Berg (ben) from a project")).toBeVisible();
});

test("sharing a folder of home explains what changes, and a member's existing access", async ({
  server,
  openAs,
}) => {
  await server.send("MKCOL", "/dav/home/Taxes");
  const page = await openAs(server.admin, "/p/home");
  await expect(link(page, "3 members · Manage")).toBeVisible();
  await button(page, "More for Taxes").click();
  await page.getByRole("menuitem", { name: "Share" }).click();
  await button(page, "Share this folder with a person").click();
  await expect(page.getByText("In ~/Larder, the folder will be next to “home”")).toBeVisible();
  await expect(page.getByText("People who join “home” later will not get this folder")).toBeVisible();
  await expect(page.getByText("a link to a folder above no longer includes this one")).toBeVisible();
  await page.getByRole("combobox", { name: "Role" }).selectOption("viewer");
  await page.getByLabel("User name").fill("ben");
  await button(page.getByRole("dialog"), "Share").click();
  await expect(page.getByText("Ben Berg can already edit everything in “home”.")).toBeVisible();
});

test("a viewer renames a project without affecting its owner", async ({ ben, openAs, asAnna }) => {
  const { id } = await asAnna("POST", "/api/projects", { name: "Club" });
  await asAnna("POST", `/api/projects/${id}/members`, { user: "ben", role: "viewer" });
  const page = await openAs(ben, "/p/Club (anna)");
  await link(page, "2 members").click();
  await button(page, "Rename").click();
  await page.getByRole("dialog").getByRole("textbox").fill("Rowing");
  await button(page.getByRole("dialog"), "Save").click();
  await expect(link(page, "Rowing")).toBeVisible();
  await expect.poll(async () => (await asAnna("GET", `/api/projects/${id}`)).name).toBe("Club");
  expectNoFaults(page);
});

test("a move to another project says who is affected, and its undo brings back a link", async ({
  server,
  anna,
  ben,
  club,
  openAs,
  asAnna,
}) => {
  await server.put("plan.txt");
  const body = { path: "plan.txt" };
  const share = await (await server.send("POST", "/api/projects/home/shares", { by: ben, body })).json();
  await asAnna("POST", `/api/projects/${club}/shares`, { path: "" });
  const page = await openAs(anna, "/p/home");
  await row(page, "plan.txt").dragTo(link(page, "Club"));
  const dialog = page.getByRole("dialog", { name: "Move to another project?" });
  await expect(dialog.getByRole("listitem")).toHaveText([
    "cleo will gain access.",
    "The destination is shared with a link, whose visitors will see the files.",
    /^admin and Ben Berg will lose access\. They can still restore .* deleted files of “home”\.$/,
    "1 link will stop working.",
  ]);
  await expectAccessible(page);

  await button(dialog, "Move").click();
  await expect(page.getByText("Moved to “Club”")).toBeVisible();
  await expect.poll(() => linkStatus(server, share)).not.toBe(200);
  await button(page, "Undo").click();
  await expect(row(page, "plan.txt")).toBeVisible();
  await expect.poll(() => linkStatus(server, share)).toBe(200);
  expect((await asAnna("GET", `/api/projects/${club}/trash`)).items).toEqual([]);
  expectNoFaults(page);
});

test("a move says whether the other members can still restore the file", async ({ server, anna, openAs }) => {
  await server.send("PUT", "/dav/home/letter.txt", { by: anna, body: "mine" });
  await server.put("minutes.txt");
  const page = await openAs(anna, "/p/home");
  async function move(name, warning, result) {
    await row(page, name).dragTo(link(page, "private"));
    await expect(page.getByRole("dialog").getByRole("listitem")).toContainText(warning);
    await button(page.getByRole("dialog"), "Move").click();
    await expect(page.getByText(result)).toBeVisible();
    await expect(row(page, name)).toHaveCount(0);
  }

  await move("letter.txt", "they cannot restore anything", /^Moved to “private”$/);
  await move("minutes.txt", "They can still restore", "Members of “home” can still restore");
  const { items } = await server.json("/api/projects/home/trash");
  expect(items.map(({ path }) => path)).toEqual(["minutes.txt"]);
});

test("a canceled move can be pasted again, and its undo reports the changes that stay", async ({
  server,
  anna,
  club: _club,
  openAs,
}) => {
  await server.send("MKCOL", "/dav/home/Trip");
  await server.put("Trip/plan.txt", "north");
  const page = await openAs(anna, "/p/home");
  await expect(row(page, "Trip")).toBeVisible();
  await page.keyboard.press("Control+a");
  await expect(row(page, "Trip")).toHaveAttribute("aria-selected", "true");
  await page.keyboard.press("Control+x");
  await link(page, "Club").click();
  await expect(page.getByRole("heading", { level: 1, name: "Club" })).toBeVisible();
  await page.keyboard.press("Control+v");
  await expect(page.getByText("cleo will gain access.")).toBeVisible();
  await button(page.getByRole("dialog"), "Close").click();
  await expect(page.locator("dialog")).toHaveCount(0);
  expect(await server.text("Trip/plan.txt")).toBe("north");

  await page.keyboard.press("Control+v");
  await button(page.getByRole("dialog"), "Move").click();
  await expect(page.getByText("Moved to “Club”")).toBeVisible();
  await server.send("PUT", "/dav/Club/Trip/new.txt", { by: anna, body: "new" });
  await page.keyboard.press("Control+z");
  await expect(page.getByText("added since the move stay in “Club”")).toBeVisible();
  expect(await server.text("Trip/plan.txt")).toBe("north");
  await server.send("GET", "/dav/Club/Trip/new.txt", { by: anna });
  expectNoFaults(page);
});

test("a move that affects nobody does not ask, and its undo keeps a new file with the old name", async ({
  server,
  anna,
  openAs,
  asAnna,
}) => {
  await asAnna("POST", "/api/projects", { name: "Notes" });
  await server.send("PUT", "/dav/private/plan.txt", { by: anna, body: "north" });
  const page = await openAs(anna, "/p/private");
  await button(page, "More for plan.txt").click();
  await page.getByRole("menuitem", { name: "Move to" }).click();
  await button(page.getByRole("dialog"), "Up").click();
  await button(page.getByRole("dialog"), "Notes").click();
  await button(page, "Move here").click();
  await expect(page.getByText("Moved to “Notes”")).toBeVisible();

  await server.send("PUT", "/dav/private/plan.txt", { by: anna, body: "south" });
  await page.keyboard.press("Control+z");
  await expect(page.getByText("another file or folder has the old name now")).toBeVisible();
  await server.send("GET", "/dav/Notes/plan.txt", { by: anna });
  expectNoFaults(page);
});

test("the owner moves a project back into the folder that it was made from", async ({
  server,
  anna,
  openAs,
  asAnna,
}) => {
  for (const path of ["2026", "2026/Trip"]) await server.send("MKCOL", `/dav/private/${path}`, { by: anna });
  await server.send("PUT", "/dav/private/2026/Trip/plan.txt", { by: anna, body: "north" });
  const { id } = await asAnna("POST", "/api/projects/private/split", { path: "2026/Trip" });
  await asAnna("POST", `/api/projects/${id}/members`, { user: "ben", role: "editor" });
  await server.send("PUT", "/dav/Trip/photo.jpg", { by: anna, body: "new" });
  await server.send("MKCOL", "/dav/private/2026/Trip", { by: anna });
  const page = await openAs(anna, `/projects/${id}`);
  const dialog = page.getByRole("dialog");
  await button(page, "Move back").click();
  await expect(dialog.getByRole("listitem")).toHaveText(["Ben Berg will lose access."]);
  await expectAccessible(page);
  await button(dialog, "Move back").click();
  await expect(page.getByText("“private › 2026 › Trip” already exists.")).toBeVisible();

  await server.send("DELETE", "/dav/private/2026/Trip", { by: anna });
  await button(page, "Move back").click();
  await button(dialog, "Move back").click();
  await expect(page).toHaveURL(/\/p\/private\/2026\/Trip$/);
  await expect(row(page, "plan.txt")).toBeVisible();
  await expect(row(page, "photo.jpg")).toBeVisible();
  await expect(page.getByText("Moved “Trip” back")).toBeVisible();
  expect((await asAnna("GET", "/api/projects")).items.map((project) => project.id)).not.toContain(id);
  expectNoFaults(page, { except: /status of 409/ });
});

test("only owners are offered to manage a project", async ({ ben, openAs }) => {
  await expect(link(await openAs(ben, "/p/home"), "3 members")).toBeVisible();
});

test("logging out forgets the names of folders", async ({ anna, openAs }) => {
  const page = await openAs(anna, "/p/home");
  await page.evaluate(() => localStorage.setItem("views", '[["home/Taxes","wall"]]'));
  await button(page, "Account: anna").click();
  await Promise.all([page.waitForEvent("load"), page.getByRole("menuitem", { name: "Log out" }).click()]);
  await expect(page.getByRole("heading", { name: "Log in" })).toBeVisible();
  await expect.poll(() => page.evaluate(() => localStorage.getItem("views"))).toBeNull();
});

// Sharing a folder with a person, and managing the project that it becomes.

import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { closeWithEscape, routeFirst } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";
import { button, link } from "./locators.mjs";

const test = base.extend({
  asAnna: ({ server, anna }, use) =>
    use(async (method, path, body) => (await server.send(method, path, { by: anna, body })).json()),
});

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
  await button(page, "Ben Berg: Can edit").click();
  await page.getByRole("menuitem", { name: "Can view" }).click();
  await expect(dialog.getByText("Their links will stop working")).toBeVisible();
  await expect.poll(roles).toEqual(["owner", "editor"]);
  await button(dialog, "Change access").click();
  await button(page, "Ben Berg: Can view").click();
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
  await button(page, "Delete").click();
  await button(dialog, "Delete").click();
  await expect(link(page, "Club")).toHaveCount(0);
  await page.getByRole("button", { name: "Undo" }).click();
  await expect(link(page, "Club")).toBeVisible();
  expectNoFaults(page);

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

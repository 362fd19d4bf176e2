// Sharing a folder with a person, and managing the project that it becomes.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { assertAccessible, assertNoFaults, closeWithEscape, logIn, startBrowser } from "./browser.mjs";
import { chooseFirstPassword } from "./household.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna, ben;
before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  await chooseFirstPassword(server);
  [anna, ben] = [await server.addUser("anna"), await server.addUser("ben")];
  await server.send("PATCH", "/api/me", { by: ben, body: { display_name: "Ben Berg" } });
});
afterEach(() => browser.closePages());
after(() => Promise.all([server?.stop(), browser?.close()]));

const button = (page, name) => page.getByRole("button", { name, exact: true });
const link = (page, name) => page.getByRole("link", { name, exact: true });
const asAnna = async (method, path, body) => (await server.send(method, path, { by: anna, body })).json();

async function open(user, path) {
  const page = await browser.open(server.url + path);
  await logIn(page, user);
  return page;
}

test("a person gets one folder of a private project, and its link keeps working", async () => {
  await server.send("MKCOL", "/dav/private/Trip", { by: anna });
  await server.send("PUT", "/dav/private/Trip/plan.txt", { by: anna, body: "north" });
  const share = await asAnna("POST", "/api/projects/private/shares", { path: "Trip" });
  const [page, other] = [await open(anna, "/p/private"), await open(ben, "/")];
  await button(page, "More for Trip").click();
  await page.getByRole("menuitem", { name: "Share" }).click();
  await button(page, "Share this folder with a person").click();
  await page.getByText("will move out of “private”").waitFor();
  await assertAccessible(page);

  await page.getByLabel("User name").fill("bne");
  await button(page.getByRole("dialog"), "Share").click();
  await page.getByText("Nobody has the user name “bne”").waitFor();
  await server.send("GET", "/dav/private/Trip/plan.txt", { by: anna });
  await page.getByLabel("User name").fill("Ben");
  await button(page.getByRole("dialog"), "Share").click();
  await page.getByText("Ben Berg was added").waitFor();
  await closeWithEscape(page);
  await page.getByRole("heading", { level: 1, name: "Trip" }).waitFor();

  await link(other, "Trip").click();
  await link(other, "plan.txt").waitFor();
  assert.equal(await (await fetch(new URL(`${share.link}/plan.txt`, server.url))).text(), "north");
  await server.send("DELETE", "/dav/Trip/plan.txt", { by: ben });
  await link(page, "Deleted files").click();
  await page.getByText("deleted by Ben Berg").waitFor();
  [page, other].forEach(assertNoFaults);
});

test("the project page asks before it changes rights, and renames and deletes", async () => {
  const { id } = await asAnna("POST", "/api/projects", { name: "Clbu" });
  const members = `/api/projects/${id}/members`;
  await asAnna("POST", members, { user: "ben", role: "editor" });
  const roles = async () => (await asAnna("GET", members)).items.map(({ role }) => role);
  const page = await open(anna, "/p/Clbu");
  const dialog = page.getByRole("dialog");
  await page.getByRole("link", { name: "2 members" }).click();
  await button(page, "Ben Berg: Can edit").click();
  await page.getByRole("menuitem", { name: "Can view" }).click();
  await dialog.getByText("Their links will stop working").waitFor();
  assert.deepEqual(await roles(), ["owner", "editor"]);
  await button(dialog, "Change access").click();
  await button(page, "Ben Berg: Can view").click();
  await page.getByRole("menuitem", { name: "Remove" }).click();
  await button(dialog, "Remove").click();
  await page.getByText("Removed Ben Berg").waitFor();
  assert.deepEqual(await roles(), ["owner"]);

  await page.reload();
  await button(page, "Rename").click();
  await dialog.getByRole("textbox").fill("Club");
  await button(dialog, "Save").click();
  await link(page, "Club").waitFor();
  await assertAccessible(page);
  await button(page, "Delete").click();
  await button(dialog, "Delete").click();
  await link(page, "Club").waitFor({ state: "detached" });
  await page.getByRole("button", { name: "Undo" }).click();
  await link(page, "Club").waitFor();
  assertNoFaults(page);

  const admin = await open(server.admin, "/server");
  await admin.getByText("anna removed Ben Berg (ben) from a project").waitFor();
});

test("sharing a folder of home explains the server's mount and a member's existing access", async () => {
  await server.send("MKCOL", "/dav/home/Taxes");
  const page = await open(server.admin, "/p/home");
  await link(page, "3 members · Manage").waitFor();
  await button(page, "More for Taxes").click();
  await page.getByRole("menuitem", { name: "Share" }).click();
  await button(page, "Share this folder with a person").click();
  await page.getByText(/~\/Larder.*larder mount http/).waitFor();
  await page.getByRole("combobox", { name: "Role" }).selectOption("viewer");
  await page.getByLabel("User name").fill("ben");
  await button(page.getByRole("dialog"), "Share").click();
  await page.getByText("Ben Berg can already edit everything in “home”.").waitFor();
});

test("only owners are offered to manage a project", async () => {
  await link(await open(ben, "/p/home"), "3 members").waitFor();
});

test("logging out forgets the names of folders", async () => {
  const page = await open(anna, "/p/home");
  await page.evaluate(() => localStorage.setItem("views", '[["home/Taxes","wall"]]'));
  await button(page, "Account: anna").click();
  await Promise.all([page.waitForEvent("load"), page.getByRole("menuitem", { name: "Log out" }).click()]);
  await page.getByRole("heading", { name: "Log in" }).waitFor();
  assert.equal(await page.evaluate(() => localStorage.getItem("views")), null);
});

// Logging in: the first time, with a wrong password, and again in the middle of work.

import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { logIn, routeFirst } from "./browser.mjs";
import { test } from "./fixtures.mjs";

test.use({ isFirstRun: true });

test("an admin chooses a name and a password at the first login @gate", async ({ server, open, openAs }) => {
  const page = await open("/");
  await expect(page.getByLabel("Password")).toBeVisible();
  await expectAccessible(page);
  await logIn(page, server.admin);
  await expect(page.getByRole("heading", { name: "Set up your account" })).toBeVisible();
  await expectAccessible(page);
  await page.getByLabel("Your name").fill("Maria Berg");
  server.admin.password = "maple rivet harbour";
  await page.getByLabel("New password").fill(server.admin.password);
  await page.getByRole("button", { name: "Open my drive" }).click();
  await expect(page.getByRole("heading", { name: "Nothing here yet" })).toBeVisible();
  expectNoFaults(page);

  // The next login goes straight to the files, even if a phone capitalizes the name.
  const other = await openAs({ ...server.admin, user: "Admin" });
  await expect(other.getByRole("button", { name: "Maria Berg" })).toBeVisible();
  await expect(other.getByRole("heading", { name: "Nothing here yet" })).toBeVisible();
});

test("a new user replaces the generated password, but not one that was chosen", async ({
  server,
  openAs,
}) => {
  const add = async (body) => (await server.send("POST", "/api/users", { body })).json();
  const { password } = await add({ name: "oma", role: "viewer" });
  const page = await openAs({ user: "oma", password }, "/", { hasEvents: false });
  await page.getByLabel("Your name").fill("Oma Lene");
  await page.getByLabel("New password").fill("plum cake sunday");
  await page.getByRole("button", { name: "Open my drive" }).click();
  await expect(page.getByRole("button", { name: "Oma Lene" })).toBeVisible();
  const me = await server.json("/api/me", { user: "oma", password: "plum cake sunday" });
  expect(me.has_initial_password).toBe(false);
  expectNoFaults(page);

  // The first admin still has the generated password, which does not concern other admins.
  await add({ name: "eva", password: "a chosen password", server_role: "admin" });
  const other = await openAs({ user: "eva", password: "a chosen password" });
  await expect(other.getByRole("heading", { name: "Nothing here yet" })).toBeVisible();
});

test("the setup refuses a common password, and lists what the first one left behind", async ({
  server,
  openAs,
}) => {
  await server.send("POST", "/api/tokens", { body: { name: "intruder", scopes: "read" } });
  const page = await openAs(server.admin, "/", { hasEvents: false });
  await page.getByLabel("New password").fill("password123");
  await page.getByRole("button", { name: "Open my drive" }).click();
  await expect(page.getByText("This password is too easy to guess.")).toBeVisible();

  await page.getByLabel("New password").fill("maple rivet harbour");
  await page.getByRole("button", { name: "Open my drive" }).click();
  await expect(page.getByText("App password “intruder”")).toBeVisible();
  await expectAccessible(page);

  await page.getByRole("button", { name: "Manage devices" }).click();
  await expect(page.getByRole("heading", { level: 1, name: "Devices" })).toBeVisible();
  expectNoFaults(page, { except: /400/ });
});

test("a wrong password shows an error on the page", async ({ open }) => {
  const page = await open("/");
  await page.getByLabel("Name").fill("admin");
  await page.getByLabel("Password").fill("wrong");
  await page.getByRole("button", { name: "Log in" }).click();
  await expect(page.getByText("Wrong name or password.")).toBeVisible();
});

test("after a session expires, work resumes where it stopped @gate", async ({ server, anna, openAs }) => {
  await server.put("a.txt");
  const page = await openAs(anna, "/", { hasWorker: false });
  const file = page.getByRole("link", { name: "a.txt", exact: true });
  await expect(file).toBeVisible();
  // Revoke the session only now. Any earlier, a background request could show the login before the click.
  await routeFirst(page, "**/changes", async (route) => {
    await server.send("DELETE", "/api/auth/sessions", { by: anna });
    await route.continue();
  });
  await page.getByRole("row", { name: "a.txt" }).click({ position: { x: 300, y: 10 } });
  const [rejected] = await Promise.all([page.waitForResponse("**/changes"), page.keyboard.press("Delete")]);
  expect(rejected.status()).toBe(401);
  await logIn(page, anna);
  await expect(page.getByText("Deleted “a.txt”")).toBeVisible();
  await expect(page.getByRole("heading", { name: "Nothing here yet" })).toBeVisible();
});

test("Open in browser of a Nextcloud client leads to the file after a login", async ({ server, open }) => {
  const eva = await server.addUser("eva");
  await server.put("plan.txt", "Paint the fence");
  const body = `<propfind xmlns="DAV:"><prop><fileid xmlns="http://owncloud.org/ns"/></prop></propfind>`;
  const request = { by: eva, body, headers: { Depth: "0" } };
  const listed = await server.send("PROPFIND", "/remote.php/dav/files/eva/home/plan.txt", request);
  const [, id] = (await listed.text()).match(/fileid[^>]*>(\d+)</);

  const page = await open(`/index.php/f/${id}`, { hasEvents: false });
  await logIn(page, eva);
  await expect(page.locator("textarea")).toHaveValue("Paint the fence");
  await expect(page).toHaveURL(/\/p\/home\?open=plan\.txt$/);
});

// Logging in: the first time, with a wrong password, and again in the middle of work.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, routeFirst, startBrowser } from "./browser.mjs";
import { startServer } from "./server.mjs";

let server, browser;

before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
});
after(() => Promise.all([browser?.close(), server?.stop()]));

test("an admin chooses a name and a password at the first login", async () => {
  const page = await browser.open(server.url);
  await assertAccessible(page);
  await logIn(page, server.admin);
  await page.getByRole("heading", { name: "Set up your account" }).waitFor();
  await assertAccessible(page);
  await page.getByLabel("Your name").fill("Maria Berg");
  server.admin.password = "maple rivet harbour";
  await page.getByLabel("New password").fill(server.admin.password);
  await page.getByRole("button", { name: "Open my drive" }).click();
  await page.getByRole("heading", { name: "Nothing here yet" }).waitFor();
  assertNoFaults(page);

  // The next login goes straight to the files, even if a phone capitalizes the name.
  const other = await browser.open(server.url);
  await logIn(other, { ...server.admin, user: "Admin" });
  await other.getByRole("button", { name: "Maria Berg" }).waitFor();
  await other.getByRole("heading", { name: "Nothing here yet" }).waitFor();
});

test("a wrong password shows an error on the page", async () => {
  const page = await browser.open(server.url);
  await page.getByLabel("Name").fill("admin");
  await page.getByLabel("Password").fill("wrong");
  await page.getByRole("button", { name: "Log in" }).click();
  await page.getByText("Wrong name or password.").waitFor();
});

test("after a session expires, work resumes where it stopped", async () => {
  const anna = await server.addUser("anna");
  await server.put("a.txt");
  const page = await browser.open(server.url, { hasWorker: false });
  await logIn(page, anna);
  const file = page.getByRole("link", { name: "a.txt", exact: true });
  await file.waitFor();
  // Revoke the session only now. Any earlier, a background request could open the dialog before the click.
  await routeFirst(page, "**/changes", async (route) => {
    await server.send("DELETE", "/api/auth/sessions", { by: anna });
    await route.continue();
  });
  await page.getByRole("row", { name: "a.txt" }).click({ position: { x: 300, y: 10 } });
  const [rejected] = await Promise.all([page.waitForResponse("**/changes"), page.keyboard.press("Delete")]);
  assert.equal(rejected.status(), 401);
  const dialog = page.getByRole("dialog", { name: "Log in" });
  await dialog.getByLabel("Password").fill(anna.password);
  await dialog.getByRole("button", { name: "Log in" }).click();
  await file.waitFor({ state: "detached" });
  await page.getByText("Deleted “a.txt”").waitFor();
});

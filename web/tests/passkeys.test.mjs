// Passkeys, using Chromium's virtual authenticator.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { startServer } from "./server.mjs";

let server, browser;

before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
});
after(() => Promise.all([browser?.close(), server?.stop()]));

/** Opens the settings in a browser with an authenticator, and adds a passkey. */
async function withPasskey(user) {
  const page = await browser.open(`${server.url.replace("127.0.0.1", "localhost")}/settings`);
  const debug = await page.context().newCDPSession(page);
  await debug.send("WebAuthn.enable");
  const can = { hasResidentKey: true, hasUserVerification: true, isUserVerified: true };
  await debug.send("WebAuthn.addVirtualAuthenticator", {
    options: { protocol: "ctap2", transport: "internal", ...can },
  });
  await logIn(page, user);
  await add(page, "Laptop");
  await page.getByRole("button", { name: "Rename: Laptop" }).waitFor();
  return page;
}

async function add(page, name) {
  await page.getByRole("button", { name: "Add a passkey" }).click();
  await page.getByRole("dialog").getByLabel("Name").fill(name);
  await page.keyboard.press("Enter");
}

async function logOut(page, { user }) {
  await page.getByRole("button", { name: `Account: ${user}` }).click();
  await page.getByRole("menuitem", { name: "Log out" }).click();
  await page.getByRole("heading", { level: 1, name: "Log in" }).waitFor();
}

test("a passkey works for login until it is removed", async () => {
  const anna = await server.addUser("anna");
  const page = await withPasskey(anna);
  await add(page, "Again");
  await page.getByText("This device already has a passkey for you.").waitFor();
  await page.keyboard.press("Escape");
  await page.getByRole("button", { name: "Rename: Laptop" }).click();
  await page.getByRole("dialog").getByLabel("Name").fill("Work");
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Rename: Work" }).waitFor();
  await assertAccessible(page);
  assertNoFaults(page);

  await logOut(page, anna);
  await assertAccessible(page);
  await page.getByRole("button", { name: "Use a passkey" }).click();
  await page.getByRole("region", { name: "Passkeys" }).getByText("Last used").waitFor();
  assertNoFaults(page);
  await page.getByRole("button", { name: "Remove: Work" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  // This session was started with the passkey.
  await page.getByRole("dialog", { name: "Log in" }).getByRole("button", { name: "Use a passkey" }).click();
  await page.getByText("this passkey is not valid on this server").waitFor();
});

test("a password login requires a passkey, until an admin removes the lost one", async () => {
  const ben = await server.addUser("ben");
  const page = await withPasskey(ben);
  page.on("request", (request) => request.headers().authorization && page.faults.push("a Basic header"));
  await page.getByRole("switch", { name: "Require a passkey" }).click();
  await page.getByLabel("Current password").fill(ben.password);
  await page.getByRole("dialog").getByRole("button", { name: "Turn on" }).click();
  await page.getByRole("switch", { name: "Require a passkey", checked: true }).waitFor();
  await assert.rejects(server.send("GET", "/api/me", { by: ben }), /401/);

  // Here, the passkey is the second factor.
  await page.getByRole("button", { name: "Change password" }).click();
  await page.getByLabel("Current password").fill(ben.password);
  await page.getByLabel("New password").fill((ben.password = "another long password"));
  await page.getByRole("dialog").getByRole("button", { name: "Change password" }).click();
  await page.getByText("Changed your password").waitFor();
  await page.getByText(/^Passkey “.+”, added /).waitFor();
  assertNoFaults(page);

  const other = await browser.open(`${server.url}/settings`);
  await other.getByLabel("Name").fill("ben");
  await other.getByLabel("Password").fill(ben.password);
  await other.getByRole("button", { name: "Log in" }).click();
  await other.getByText("One more step: enter a code").waitFor();

  const carla = { user: "carla", password: "a long password" };
  const body = { name: carla.user, password: carla.password, server_role: "admin" };
  await server.send("POST", "/api/users", { body });
  await server.send("PUT", "/api/me/password", { body: { password: "not the first one" } });
  const admin = await browser.open(`${server.url}/server`);
  await logIn(admin, carla);
  await admin.getByRole("button", { name: "Actions for ben" }).click();
  const changed = admin.waitForResponse((answer) => answer.request().method() === "PATCH");
  await admin.getByRole("menuitem", { name: "Remove passkeys" }).click();
  await changed;
  await logIn(other, ben);
  await other.getByText("not at an IP address").waitFor();
  assert.equal(await other.getByRole("button", { name: "Add a passkey" }).count(), 0);
});

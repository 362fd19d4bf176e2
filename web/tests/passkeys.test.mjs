// Passkeys, using Chromium's virtual authenticator.

import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { logIn } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";

const test = base.extend({
  /** Opens the settings in a browser with an authenticator, and adds a passkey. */
  withPasskey: ({ server, open }, use) =>
    use(async (user) => {
      const page = await open(`${server.url.replace("127.0.0.1", "localhost")}/settings`, {
        hasEvents: false,
      });
      const debug = await page.context().newCDPSession(page);
      await debug.send("WebAuthn.enable");
      const can = { hasResidentKey: true, hasUserVerification: true, isUserVerified: true };
      await debug.send("WebAuthn.addVirtualAuthenticator", {
        options: { protocol: "ctap2", transport: "internal", ...can },
      });
      await logIn(page, user);
      await add(page, "Laptop");
      await expect(page.getByRole("button", { name: "Rename: Laptop" })).toBeVisible();
      return page;
    }),
});

async function add(page, name) {
  await page.getByRole("button", { name: "Add a passkey" }).click();
  await page.getByRole("dialog").getByLabel("Name").fill(name);
  await page.keyboard.press("Enter");
}

async function logOut(page, { user }) {
  await page.getByRole("button", { name: `Account: ${user}` }).click();
  await page.getByRole("menuitem", { name: "Log out" }).click();
  await expect(page.getByRole("heading", { level: 1, name: "Log in" })).toBeVisible();
}

test("a passkey works for login until it is removed @gate", async ({ anna, withPasskey }) => {
  const page = await withPasskey(anna);
  await add(page, "Again");
  await expect(page.getByText("This device already has a passkey for you.")).toBeVisible();
  await page.keyboard.press("Escape");
  await page.getByRole("button", { name: "Rename: Laptop" }).click();
  await page.getByRole("dialog").getByLabel("Name").fill("Work");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("button", { name: "Rename: Work" })).toBeVisible();
  await expectAccessible(page);
  expectNoFaults(page);

  await logOut(page, anna);
  await expectAccessible(page);
  await page.getByRole("button", { name: "Use a passkey" }).click();
  await expect(page.getByRole("region", { name: "Passkeys" }).getByText("Last used")).toBeVisible();
  expectNoFaults(page);
  await page.getByRole("button", { name: "Remove: Work" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  // This session was started with the passkey.
  await page.getByRole("button", { name: "Use a passkey" }).click();
  await expect(page.getByText("this passkey is not valid on this server")).toBeVisible();
});

test("a password login requires a passkey, until an admin removes the lost one", async ({
  server,
  ben,
  open,
  openAs,
  withPasskey,
}) => {
  const page = await withPasskey(ben);
  page.on("request", (request) => request.headers().authorization && page.faults.push("a Basic header"));
  await page.getByRole("switch", { name: "Require a passkey" }).click();
  await page.getByLabel("Current password").fill(ben.password);
  await page.getByRole("dialog").getByRole("button", { name: "Turn on" }).click();
  await expect(page.getByRole("switch", { name: "Require a passkey", checked: true })).toBeVisible();
  await expect(server.send("GET", "/api/me", { by: ben })).rejects.toThrow(/401/);

  // Here, the passkey is the second factor.
  await page.getByRole("button", { name: "Change password" }).click();
  await page.getByLabel("Current password").fill(ben.password);
  await page.getByLabel("New password").fill((ben.password = "another long password"));
  await page.getByRole("dialog").getByRole("button", { name: "Change password" }).click();
  await expect(page.getByText("Changed your password")).toBeVisible();
  await expect(page.getByText(/^Passkey “.+”, added /)).toBeVisible();
  expectNoFaults(page);

  const other = await open("/settings");
  await other.getByLabel("Name").fill("ben");
  await other.getByLabel("Password").fill(ben.password);
  await other.getByRole("button", { name: "Log in" }).click();
  await expect(other.getByText("One more step: enter a code")).toBeVisible();

  const admin = await openAs(server.admin, "/server");
  await admin.getByRole("button", { name: "Actions for ben" }).click();
  const changed = admin.waitForResponse((answer) => answer.request().method() === "PATCH");
  await admin.getByRole("menuitem", { name: "Remove passkeys" }).click();
  await changed;
  await logIn(other, ben);
  await expect(other.getByText("not at an IP address")).toBeVisible();
  await expect(other.getByRole("button", { name: "Add a passkey" })).toHaveCount(0);
});

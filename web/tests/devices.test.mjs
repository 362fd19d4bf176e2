// Granting and revoking access for devices and applications.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna;
before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  anna = await server.addUser("anna", "owner");
  await server.send("MKCOL", "/dav/home/Videos");
});
afterEach(() => browser.closePages());
after(() => Promise.all([server?.stop(), browser?.close()]));

async function openDevices(options) {
  const page = await browser.open(`${server.url}/devices`, options);
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await logIn(page, anna);
  await page.getByRole("heading", { level: 1, name: "Devices" }).waitFor();
  return page;
}

const copied = (page) => page.evaluate(() => navigator.clipboard.readText());

test("an app password can be created and revoked", async () => {
  const page = await openDevices();
  await page.getByRole("button", { name: "Add a device" }).click();
  const dialog = page.getByRole("dialog", { name: "Add a device" });
  await dialog.getByRole("button", { name: "Copy command" }).click();
  await dialog.getByText("Copied").waitFor();
  assert.equal(await copied(page), `larder mount ${server.url}`);
  await assertAccessible(page);

  await dialog.getByText("Mac", { exact: true }).click();
  await dialog.getByRole("button", { name: "Create app password" }).click();
  const way = dialog.locator("details[open]");
  await way.getByRole("button", { name: "Copy password" }).click();
  await way.getByText("Copied").waitFor();
  const by = { user: "anna", password: await copied(page) };
  await server.send("PROPFIND", "/dav/home/", { by, headers: { Depth: "0" } });

  await page.keyboard.press("Escape");
  await page.getByRole("button", { name: "Actions for Mac" }).click();
  await page.getByRole("menuitem", { name: "Remove" }).click();
  await page.getByRole("button", { name: "Remove", exact: true }).click();
  await page.getByText("Removed “Mac”").waitFor();
  await assert.rejects(server.send("PROPFIND", "/dav/home/", { by, headers: { Depth: "0" } }), /401/);
  assertNoFaults(page);
});

test("a new computer appears automatically, and can exclude a folder", async () => {
  const page = await openDevices({ size: "phone", scheme: "dark" });
  await page.getByRole("button", { name: "Add a device" }).click();
  await server.send("POST", "/api/devices", { by: anna, body: { name: "Studio" } });
  await page.getByText("“Studio” can now access your files").waitFor();
  await page.keyboard.press("Escape");
  await page.getByRole("link", { name: "Studio" }).click();
  await page.getByRole("button", { name: "Folders in home" }).click();
  const choice = page.getByRole("combobox", { name: "Videos on this device" });
  await choice.selectOption("Hidden");
  await page.getByText("“Videos”: Hidden").waitFor();
  const { rules } = await (await server.send("GET", "/api/devices/Studio/rules", { by: anna })).json();
  assert.deepEqual(rules, [{ text: "exclude /Videos", path: "Videos", placement: "excluded" }]);
  assert.ok(await page.getByRole("button", { name: "Pause" }).isDisabled(), "it is offline");
  await assertAccessible(page);

  await page.getByRole("button", { name: "Add", exact: true }).click();
  await page.getByLabel("Folder on the device").fill("~/Scans");
  await page.getByRole("combobox", { name: "How often" }).selectOption("Once a week");
  await assertAccessible(page);
  await page.getByRole("button", { name: "Sync" }).click();
  await page.getByText(/larder admin schedule allow [0-9a-f]{16}/).waitFor();
  await page.keyboard.press("Escape");
  await page.getByText("Every Sunday at 02:00").waitFor();
  await page.getByRole("switch", { name: "On: ~/Scans" }).click();
  await page.getByRole("switch", { name: "On: ~/Scans", checked: false }).waitFor();
  assertNoFaults(page);
});

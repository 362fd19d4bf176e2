// Granting and revoking access for devices and applications.

import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { test as base } from "./fixtures.mjs";

const test = base.extend({
  openDevices: ({ anna, openAs }, use) =>
    use(async (options) => {
      const page = await openAs(anna, "/devices", {
        permissions: ["clipboard-read", "clipboard-write"],
        ...options,
      });
      await expect(page.getByRole("heading", { level: 1, name: "Devices" })).toBeVisible();
      return page;
    }),
});

test.use({ roles: { anna: "owner" } });

const copied = (page) => page.evaluate(() => navigator.clipboard.readText());

test("an app password can be created and revoked @gate", async ({ server, openDevices }) => {
  const page = await openDevices();
  await page.getByRole("button", { name: "Add a device" }).click();
  const dialog = page.getByRole("dialog", { name: "Add a device" });
  await dialog.getByRole("button", { name: "Copy command" }).click();
  await expect(dialog.getByText("Copied")).toBeVisible();
  await expect.poll(() => copied(page)).toBe(`larder mount ${server.url}`);
  await expectAccessible(page);

  await dialog.getByText("Mac", { exact: true }).click();
  await dialog.getByRole("button", { name: "Add app password" }).click();
  const way = dialog.locator("details[open]");
  await way.getByRole("button", { name: "Copy password" }).click();
  await expect(way.getByText("Copied")).toBeVisible();
  const by = { user: "anna", password: await copied(page) };
  await server.send("PROPFIND", "/dav/home/", { by, headers: { Depth: "0" } });

  await page.keyboard.press("Escape");
  await page.getByRole("button", { name: "Actions for Mac" }).click();
  await page.getByRole("menuitem", { name: "Remove" }).click();
  await page.getByRole("button", { name: "Remove", exact: true }).click();
  await expect(page.getByText("Removed “Mac”")).toBeVisible();
  await expect(server.send("PROPFIND", "/dav/home/", { by, headers: { Depth: "0" } })).rejects.toThrow(/401/);
  expectNoFaults(page);
});

test("a new computer appears automatically, and can exclude a folder", async ({
  server,
  anna,
  openDevices,
}) => {
  await server.send("MKCOL", "/dav/home/Videos");
  const page = await openDevices({ size: "phone", scheme: "dark" });
  await page.getByRole("button", { name: "Add a device" }).click();
  await server.send("POST", "/api/devices", { by: anna, body: { name: "Studio" } });
  await expect(page.getByText("“Studio” can now access your files")).toBeVisible();
  await page.keyboard.press("Escape");
  await page.getByRole("link", { name: "Studio" }).click();
  await page.getByRole("button", { name: "Folders in home" }).click();
  const choice = page.getByRole("combobox", { name: "Videos on this device" });
  await choice.selectOption("Excluded");
  await expect(page.getByText("“Videos”: Excluded")).toBeVisible();
  const rules = async () => (await server.json("/api/devices/Studio/rules", anna)).rules;
  await expect.poll(rules).toEqual([{ text: "exclude /Videos", path: "Videos", placement: "excluded" }]);
  await expect(page.getByRole("button", { name: "Pause" }), "it is offline").toBeDisabled();
  await expectAccessible(page);

  await page.getByRole("button", { name: "Add", exact: true }).click();
  await page.getByLabel("Folder on the device").fill("~/Scans");
  await page.getByLabel("Project folder").fill("Scans");
  await page.getByRole("combobox", { name: "How often" }).selectOption("Once a week");
  await expectAccessible(page);
  await page.getByRole("button", { name: "Sync" }).click();
  await expect(page.getByRole("dialog").getByText(/larder folders approve [0-9a-f]{16}/)).toBeVisible();
  await page.keyboard.press("Escape");
  await expect(page.getByText("Every Sunday at 02:00")).toBeVisible();
  await expect(page.getByText("Never synced")).toBeVisible();
  await page.getByRole("button", { name: "Actions: ~/Scans" }).click();
  await page.getByRole("menuitem", { name: "Turn off" }).click();
  await expect(page.getByText("Off", { exact: true })).toBeVisible();
  expectNoFaults(page);
});

test("a pin that was not saved does not look saved", async ({ server, anna, openDevices }) => {
  await server.send("POST", "/api/devices", { by: anna, body: { name: "Studio" } });
  const page = await openDevices({ hasWorker: false });
  await page.getByRole("link", { name: "Studio" }).click();
  await page.route("**/rules", (route) => route.abort());
  const choice = page.getByRole("combobox", { name: "home on this device" });
  await choice.selectOption("Pinned");
  await expect(page.getByText("Cannot reach the server.")).toBeVisible();
  await expect(choice).toHaveValue("on-demand");
});

test("a device that is too old asks for an upgrade", async ({ server, anna, openDevices }) => {
  const added = await server.send("POST", "/api/devices", { by: anna, body: { name: "Old laptop" } });
  const headers = { Authorization: `Bearer ${(await added.json()).token}` };
  await expect(server.send("GET", "/api/v1/projects/home/news", { headers })).rejects.toThrow(/503/);

  const page = await openDevices();
  const row = page.getByRole("listitem").filter({ hasText: "Old laptop" });
  await expect(row).toContainText("Needs an upgrade");
  await expect(row).not.toContainText("Offline");
  await expectAccessible(page);
  expectNoFaults(page);
});

test("a device without a mount reports its folders", async ({ server, anna, addDevice, openDevices }) => {
  const laptop = await addDevice("Laptop");
  await laptop.ask("sync", "--keep", laptop.folder, "home/Notes");
  try {
    const folders = { local_path: "~/Scans", remote_path: "home/Scans" };
    const body = { device_id: "Laptop", schedule_type: "on_change", ...folders };
    const { id } = await (await server.send("POST", "/api/schedules", { by: anna, body })).json();

    const page = await openDevices();
    const row = (name) => page.getByRole("listitem").filter({ hasText: `⇄ home/${name}` });
    await page.getByRole("link", { name: "Laptop" }).click();
    await expect(row("Notes")).toContainText("Up to date");
    await expect(row("Scans")).toContainText("Needs approval");
    await expect(page.getByText("All changes sent")).toBeHidden();

    await laptop.ask("folders", "approve", id, "--path", laptop.path("..", "Scans"));
    await expect(row("Scans")).toContainText("Up to date");
    await row("Notes").getByRole("button").click();
    await page.getByRole("menuitem", { name: "Pause" }).click();
    await expect(row("Notes")).toContainText("Paused");
    expectNoFaults(page);
  } finally {
    await laptop.ask("stop");
  }
});

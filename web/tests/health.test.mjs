// The server health page for admins, and the storage meter for users.

import { randomBytes } from "node:crypto";
import { open as openFile, readFile, readdir } from "node:fs/promises";
import { join } from "node:path";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { holdRequests, logIn } from "./browser.mjs";
import { test } from "./fixtures.mjs";

/** Corrupts one byte of `content` in the server's storage. */
async function damage(server, content) {
  const folder = join(server.data, "segments");
  for (const name of await readdir(folder)) {
    const at = (await readFile(join(folder, name))).indexOf(content);
    if (at < 0) continue;
    const segment = await openFile(join(folder, name), "r+");
    await segment.write(Buffer.from([~content[0]]), 0, 1, at);
    return segment.close();
  }
  throw new Error("no segment has the content");
}

test("a scrub finds damaged files, and the problem ends once they are uploaded again", async ({
  server,
  ben,
  openAs,
}) => {
  await server.send("POST", "/api/projects", { by: ben, body: { name: "Diary" } });
  const [plan, secret] = [randomBytes(50_000), randomBytes(50_000)];
  const add = async () => {
    await server.put("Plan.pdf", plan);
    await server.send("PUT", "/dav/Diary/Secret.txt", { by: ben, body: secret });
  };
  await add();
  const page = await openAs(server.admin, "/server", { hasWorker: false });
  await page.getByRole("link", { name: "Health" }).click();
  await expect(page.getByRole("heading", { name: "1 problem needs attention" })).toBeVisible();
  await page.getByRole("button", { name: "Dismiss: This drive has no backup" }).click();
  await expect(page.getByRole("heading", { name: "No problems" })).toBeFocused();
  await expect(page.getByText("Not checked yet")).toBeVisible();
  await expect(page.getByRole("figure", { name: "Received" })).toHaveText(/\b1\d\d KB/, {
    useInnerText: true,
  });

  await damage(server, plan);
  await damage(server, secret);
  const release = await holdRequests(page, "**/api/server/status");
  await page.getByRole("button", { name: "Check now and monthly" }).click();
  await expect(page.getByRole("button", { name: "Checking" })).toBeVisible();
  release();
  await expect(page.getByRole("heading", { name: "2 problems need attention" })).toBeVisible();
  await expect(page.getByText(`larder --data ${server.data} admin scrub`)).toHaveCount(2);
  await expect(page.getByText("2 files damaged")).toBeVisible();
  await expect(page.getByText("home/Plan.pdf")).toBeVisible();
  await expect(page.locator("button:focus"), "the button keeps the focus").toHaveText(/^Check/, {
    useInnerText: true,
  });
  await expectAccessible(page);
  // Admins see no names in the projects of others.
  await expect
    .poll(() => server.json("/api/server/status"))
    .toMatchObject({
      problems: [{ code: "damaged_files" }, { code: "disk_errors" }],
      damaged: ["home/Plan.pdf"],
    });

  await add();
  await page.getByRole("button", { name: "Check now", exact: true }).click();
  await expect(page.getByText("no files damaged")).toBeVisible();
  await page.getByRole("button", { name: "Dismiss: The data disk may be failing" }).click();
  await expect(page.getByRole("heading", { name: "No problems" })).toBeVisible();
  await expect(page.getByText("Next check")).toBeVisible();
  await expect.poll(async () => (await server.json("/api/schedules?server=true")).items.length).toBe(1);
  expectNoFaults(page);
});

test("the health page names large histories, and an owner can purge them and limit the history", async ({
  server,
  open,
}) => {
  const eve = await server.addUser("eve");
  for (let version = 0; version < 3; version++) {
    await server.put("Disk.img", randomBytes(1_000_000));
    await server.send("PUT", "/dav/private/Secret.img", { by: eve, body: randomBytes(1_000_000) });
  }
  const page = await open("/server/health");
  await page.clock.install();
  await logIn(page, server.admin);
  const storage = page.getByRole("region", { name: "Storage" });
  const versions = storage.getByRole("listitem").filter({ hasText: "Earlier versions" });
  // The page asks for new numbers every 30 seconds.
  await expect(async () => {
    await page.clock.fastForward(30_000);
    await expect(versions.getByText("4 MB")).toBeVisible({ timeout: 2000 });
  }).toPass();
  const histories = page.getByRole("region", { name: "Files with the largest history" }).getByRole("link");
  await expect(histories, "no names from projects of others").toHaveText(["Disk.img"]);
  await expectAccessible(page);

  await histories.click();
  await page.getByRole("button", { name: "More for Disk.img" }).click();
  await page.getByRole("menuitem", { name: "Details and versions" }).click();
  await page.getByRole("button", { name: "Purge earlier versions" }).click();
  await page.getByRole("button", { name: "Purge", exact: true }).click();
  await expect(page.getByText("Purged 2 versions")).toBeVisible();

  await page.getByRole("button", { name: "More for Disk.img" }).click();
  await page.getByRole("menuitem", { name: "Share" }).click();
  await page.getByRole("button", { name: "Manage" }).click();
  await page.getByRole("button", { name: "Settings for home" }).click();
  await page.getByLabel("Days of history").fill("90");
  await page.getByRole("switch", { name: "download from each other" }).click();
  await expectAccessible(page);
  await page.getByRole("button", { name: "Save" }).click();
  await expect(page.getByRole("dialog")).toHaveCount(0);
  await expect
    .poll(() => server.json("/api/projects/home"))
    .toMatchObject({ history_days: 90, member_peers: true });
  expectNoFaults(page);
});

test("users see how much storage is available to them", async ({ server, openAs }) => {
  const [carla, dan] = [await server.addUser("carla", null), await server.addUser("dan", null)];
  await server.send("PATCH", "/api/users/carla", { body: { quota: 50_000_000 } });
  await server.send("POST", "/api/projects", { by: carla, body: { name: "Own" } });
  const page = await openAs(carla);
  await expect(page.getByText("0 B of 50 MB used")).toBeVisible();
  await expect(page.getByText("Nothing here yet")).toBeVisible();
  await server.send("PUT", "/dav/Own/Film.mov", { by: carla, body: Buffer.alloc(2_000_000, "x") });
  await expect(page.getByRole("link", { name: "Film.mov" })).toBeVisible();
  await page.getByRole("link", { name: "Recent" }).click();
  await expect(page.getByText("2 MB of 50 MB used")).toBeVisible();

  // Without a user quota, the limit is the disk, or the combined quotas of the user's projects.
  await server.send("PUT", "/dav/private/Film.mov", { by: dan, body: Buffer.alloc(2_000_000, "y") });
  await expect(async () => {
    const { used, total } = (await server.json("/api/me", dan)).storage;
    const { available } = await server.json("/api/server/status");
    expect(used).toBe((await server.json("/api/me", carla)).storage.used);
    expect(total).toBeGreaterThan(available / 2);
    expect(total).toBeLessThan(available * 2);
  }).toPass();
  const { id } = await server.json("/api/projects/private", dan);
  await server.send("PATCH", `/api/projects/${id}`, { body: { quota: 9_000_000 } });
  await expect.poll(async () => (await server.json("/api/me", dan)).storage.total).toBe(9_000_000);
  expectNoFaults(page);
});

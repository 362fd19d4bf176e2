// The server health page for admins, and the storage meter for users.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { open, readFile, readdir } from "node:fs/promises";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { chooseFirstPassword } from "./household.mjs";
import { startServer } from "./server.mjs";

let server, browser;
before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  await chooseFirstPassword(server);
});
after(() => Promise.all([browser?.close(), server?.stop()]));

const read = async (path, by) => (await server.send("GET", path, { by })).json();

/** Corrupts one byte of `content` in the server's storage. */
async function damage(content) {
  const folder = join(server.data, "segments");
  for (const name of await readdir(folder)) {
    const at = (await readFile(join(folder, name))).indexOf(content);
    if (at < 0) continue;
    const segment = await open(join(folder, name), "r+");
    await segment.write(Buffer.from([~content[0]]), 0, 1, at);
    return segment.close();
  }
  assert.fail("no segment has the content");
}

test("a scrub finds damaged files, and the warning clears once they are uploaded again", async () => {
  const ben = await server.addUser("ben");
  await server.send("POST", "/api/projects", { by: ben, body: { name: "Diary" } });
  const [plan, secret] = [randomBytes(50_000), randomBytes(50_000)];
  const add = async () => {
    await server.put("Plan.pdf", plan);
    await server.send("PUT", "/dav/Diary/Secret.txt", { by: ben, body: secret });
  };
  await add();
  const page = await browser.open(`${server.url}/server`);
  await logIn(page, server.admin);
  await page.getByRole("link", { name: "Health" }).click();
  await page.getByRole("heading", { name: "All is well" }).waitFor();
  await page.getByText("This drive has no backup").waitFor();
  await page.getByText("Not checked yet").waitFor();
  assert.match(await page.getByRole("figure", { name: "Received" }).innerText(), /\b1\d\d KB/);

  await damage(plan);
  await damage(secret);
  await page.getByRole("button", { name: "Check now and monthly" }).click();
  await page.getByRole("button", { name: "Checking" }).waitFor();
  await page.getByRole("heading", { name: "1 issue needs attention" }).waitFor({ timeout: 60_000 });
  await page.getByText("2 files damaged").waitFor();
  await page.getByText("home/Plan.pdf").waitFor();
  assert.match(await page.locator("button:focus").innerText(), /^Check/, "the button keeps the focus");
  await assertAccessible(page);
  const { warnings, last_scrub } = await read("/api/server/status");
  assert.deepEqual(warnings, ["damaged_files"]);
  assert.deepEqual(last_scrub.damaged, ["home/Plan.pdf"], "admins see no names in projects of others");

  await add();
  await page.getByRole("button", { name: "Check now", exact: true }).click();
  await page.getByRole("heading", { name: "All is well" }).waitFor({ timeout: 60_000 });
  await page.getByText("Next check").waitFor();
  assert.equal((await read("/api/schedules?server=true")).items.length, 1);
  assertNoFaults(page);
});

test("the health page names large histories, and an owner can purge them and limit the history", async () => {
  const eve = await server.addUser("eve");
  for (let version = 0; version < 3; version++) {
    await server.put("Disk.img", randomBytes(1_000_000));
    await server.send("PUT", "/dav/private/Secret.img", { by: eve, body: randomBytes(1_000_000) });
  }
  const page = await browser.open(`${server.url}/server/health`);
  await logIn(page, server.admin);
  const storage = page.getByRole("region", { name: "Storage" });
  await storage
    .getByRole("listitem")
    .filter({ hasText: "Earlier versions" })
    .getByText("4 MB")
    .waitFor({ timeout: 90_000 });
  const histories = page.getByRole("region", { name: "Files with the largest history" }).getByRole("link");
  assert.deepEqual(await histories.allInnerTexts(), ["Disk.img"], "no names from projects of others");
  await assertAccessible(page);

  await histories.click();
  await page.getByRole("button", { name: "More for Disk.img" }).click();
  await page.getByRole("menuitem", { name: "Details and versions" }).click();
  await page.getByRole("button", { name: "Delete earlier versions" }).click();
  await page.getByRole("button", { name: "Delete forever" }).click();
  await page.getByText("Deleted 2 versions").waitFor();

  await page.getByRole("button", { name: "More for Disk.img" }).click();
  await page.getByRole("menuitem", { name: "Share" }).click();
  await page.getByRole("button", { name: "Manage" }).click();
  await page.getByRole("button", { name: "Settings for home" }).click();
  await page.getByLabel("Days of history").fill("90");
  await page.getByRole("switch", { name: "download from each other" }).click();
  await assertAccessible(page);
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  const { history_days, member_peers } = await read("/api/projects/home");
  assert.deepEqual([history_days, member_peers], [90, true]);
  assertNoFaults(page);
  await page.close();
});

test("users see how much storage is available to them", async () => {
  const [carla, dan] = [await server.addUser("carla", null), await server.addUser("dan", null)];
  await server.send("PATCH", "/api/users/carla", { body: { quota: 50_000_000 } });
  await server.send("POST", "/api/projects", { by: carla, body: { name: "Own" } });
  const page = await browser.open(server.url);
  await logIn(page, carla);
  await page.getByText("0 B of 50 MB used").waitFor();
  await page.getByText("Nothing here yet").waitFor();
  await server.send("PUT", "/dav/Own/Film.mov", { by: carla, body: Buffer.alloc(2_000_000, "x") });
  await page.getByRole("link", { name: "Film.mov" }).waitFor();
  await page.getByRole("link", { name: "Recent" }).click();
  await page.getByText("2 MB of 50 MB used").waitFor();

  // Without a user quota, the limit is the disk, or the combined quotas of the user's projects.
  await server.send("PUT", "/dav/private/Film.mov", { by: dan, body: Buffer.alloc(2_000_000, "y") });
  const { used, total } = (await read("/api/me", dan)).storage;
  const { available } = await read("/api/server/status");
  assert.equal(used, (await read("/api/me", carla)).storage.used);
  assert.ok(total > available / 2 && total < available * 2, `${total} of ${available}`);
  const { id } = await read("/api/projects/private", dan);
  await server.send("PATCH", `/api/projects/${id}`, { body: { quota: 9_000_000 } });
  assert.equal((await read("/api/me", dan)).storage.total, 9_000_000);
  assertNoFaults(page);
});

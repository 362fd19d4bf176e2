// The deleted files page: one click restores everything that one person deleted.

import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { closeWithEscape } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";

const test = base.extend({
  openDeleted: ({ openAs }, use) =>
    use(async (user, options) => {
      const page = await openAs(user, "/deleted", options);
      await expect(page.getByRole("heading", { level: 1, name: "Deleted files" })).toBeVisible();
      return page;
    }),
});

test.use({ roles: { ben: "owner" } });

test.beforeEach(async ({ server, ben }) => {
  await server.send("POST", "/api/projects", { by: ben, body: { name: "Rowing club" } });
});

/** Adds files as admin, and deletes them all as `by`. */
async function deleteAll(server, by, paths) {
  for (const path of paths) await server.put(path);
  const deltas = paths.map((path) => ({ op: "delete", path }));
  await server.send("POST", "/api/projects/home/changes", { by, body: { deltas } });
}

test("one click restores everything a person deleted, and one more undoes that", async ({
  server,
  anna,
  ben,
  openDeleted,
}) => {
  await server.send("MKCOL", "/dav/home/Photos");
  const photos = Array.from({ length: 214 }, (_, at) => `Photos/${1000 + at}.jpg`);
  await deleteAll(server, anna, photos);
  await server.send("PUT", "/dav/Rowing%20club/Members.txt", { by: ben, body: "x" });
  await server.send("DELETE", "/dav/Rowing%20club/Members.txt", { by: ben });
  const page = await openDeleted(ben);
  const group = page.getByRole("region", { name: "214 files deleted by anna" });
  await expect(group.getByText("211 more")).toBeVisible();
  await expect(
    page.getByRole("region", { name: "1 file deleted by you" }).getByText("from Rowing club"),
  ).toBeVisible();
  await expectAccessible(page);

  await group.getByRole("button", { name: "Undo this" }).click();
  await expect(page.getByText("Restored 214 items")).toBeVisible();
  await expect(group).toHaveCount(0);
  await expect
    .poll(async () => (await server.json("/api/projects/home/entries?path=Photos")).total)
    .toBe(214);
  await page.getByRole("button", { name: "Undo", exact: true }).click();
  await expect(page.getByText("215 files deleted by you")).toBeVisible();
  expectNoFaults(page);
});

test("a single file can be restored, and an owner can delete another permanently @gate", async ({
  server,
  anna,
  ben,
  openDeleted,
}) => {
  await deleteAll(server, anna, ["Wanted.txt", "Secret.txt"]);
  const page = await openDeleted(ben, { size: "phone" });
  await expectAccessible(page);
  await page.setViewportSize({ width: 1280, height: 800 });
  await page.getByRole("button", { name: "Restore Wanted.txt" }).click();
  await expect(page.getByText("Restored “Wanted.txt”")).toBeVisible();
  await page.getByRole("button", { name: "Purge Secret.txt" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Purge", exact: true }).click();
  await expect(page.getByText("Purged “Secret.txt”")).toBeVisible();
  await expect(page.getByRole("region", { name: /by anna/ })).toHaveCount(0);
  expectNoFaults(page);
});

test("only owners can delete permanently, and viewers cannot restore", async ({
  server,
  anna,
  openDeleted,
}) => {
  await deleteAll(server, server.admin, ["Old.txt"]);
  const viewer = await server.addUser("eva", "viewer");
  for (const [user, buttons] of [
    [anna, ["Undo this", "Restore Old.txt"]],
    [viewer, []],
  ]) {
    const page = await openDeleted(user);
    const group = page.getByRole("region", { name: "1 file deleted by admin" });
    await expect(group).toBeVisible();
    await expect(group.getByRole("button")).toHaveCount(buttons.length);
    for (const [at, name] of buttons.entries())
      await expect(group.getByRole("button").nth(at)).toHaveAccessibleName(name);
  }
});

test("deleted files show icons for their types, and the page states the retention period", async ({
  server,
  anna,
  openDeleted,
}) => {
  await deleteAll(server, await server.addUser("finn"), ["Plan.PDF", "Costs.xlsx"]);
  const page = await openDeleted(anna);
  const group = page.getByRole("region", { name: "2 files deleted by finn" });
  await expect(group.locator("li", { hasText: "Plan.PDF" }).locator(".kind-pdf")).toBeVisible();
  await expect(group.locator("li", { hasText: "Costs.xlsx" }).locator(".kind-sheet")).toBeVisible();
  await expect(page.getByText(/^Kept .*30 days, then purged$/)).toBeVisible();
  expectNoFaults(page);
});

test("the changes of one device can be previewed and undone by keyboard, and the undo taken back @gate", async ({
  server,
  anna,
  openDeleted,
}) => {
  const gus = await server.addUser("gus");
  const made = await server.send("POST", "/api/tokens", {
    by: gus,
    body: { name: "laptop", scopes: "write" },
  });
  const laptop = { user: "gus", password: (await made.json()).token };
  const put = (path, body, by) => server.send("PUT", `/dav/home/${path}`, { body, by });
  for (const path of ["beach.jpg", "list.txt"]) await put(path, "good", gus);
  for (const path of ["beach.jpg", "list.txt", "ransom.txt"]) await put(path, "encrypted", laptop);
  await server.change([{ op: "rename", path: "beach.jpg", to: "beach.jpg.locked" }], laptop);
  await put("list.txt", "rewritten", anna);

  const page = await openDeleted(anna, { size: "phone", scheme: "dark" });
  const button = (name) => page.getByRole("button", { name, exact: true });
  await button("Undo changes").press("Enter");
  await page.getByRole("combobox", { name: "User" }).selectOption("gus");
  await page.getByLabel("Device").selectOption("laptop");
  await button("Preview").press("Enter");
  await expect(page.getByText("This undoes 2 changes (1 overwritten, 1 new)")).toBeVisible();
  await expect(page.getByText("beach.jpg.locked → beach.jpg")).toBeVisible();
  await expectAccessible(page);
  await expect.poll(() => server.text("ransom.txt")).toBe("encrypted");

  await button("Undo 2 changes").press("Enter");
  await expect(page.locator(":focus", { hasText: "Undid 2 changes" })).toBeVisible();
  const skipped = page.getByRole("list", { name: "1 item skipped" });
  await expect(skipped).toHaveText(/^list\.txt\s+It has newer changes/, { useInnerText: true });
  await expect.poll(() => server.text("beach.jpg")).toBe("good");
  await expect.poll(() => server.text("list.txt")).toBe("rewritten");
  await expect.poll(() => server.text("ransom.txt")).toBeUndefined();

  await button("Take this back").press("Enter");
  await expect(page.getByText("Took back 2 changes")).toBeVisible();
  await expect.poll(() => server.text("beach.jpg.locked")).toBe("encrypted");
  await closeWithEscape(page);
  await expect(page.locator(":focus", { hasText: "Undo changes" })).toBeVisible();
  expectNoFaults(page);
});

test("a group omits saves and temporary files, and its undo lists what it skips", async ({
  server,
  openDeleted,
}) => {
  const by = await server.addUser("ida");
  const files = [
    ["notes.txt", "old and long"],
    ["notes.txt", "new"],
    ["4913", ""],
    ["taken.txt", "mine"],
    [".notes.txt.swp", "swap"],
  ];
  for (const [name, body] of files) {
    await server.send("PUT", `/dav/home/${name}`, { by, body });
    await server.send("DELETE", `/dav/home/${name}`, { by });
  }
  await server.put("taken.txt", "from someone else");
  const page = await openDeleted(by);
  const group = page.getByRole("region", { name: "2 files deleted by you" });
  await group.getByRole("button", { name: "Undo this" }).click();
  await expect(page.getByRole("list", { name: "1 item skipped" })).toHaveText(/^taken\.txt Another file/);
  await closeWithEscape(page);
  await expect(page.getByText("Restored “notes.txt”")).toBeVisible();
  await expect.poll(() => server.text("notes.txt")).toBe("new");

  // The details pane shows only the versions that did not end with a deletion.
  const { items } = await server.json("/api/projects/home/versions?path=notes.txt");
  expect(items.map(({ size, deleted }) => [size, deleted])).toEqual([
    [3, false],
    [12, false],
  ]);
});

test("a folder with someone else's unseen file is deleted only on the second try", async ({
  server,
  ben,
  openAs,
}) => {
  for (const path of ["Trip", "Trip/Day"]) await server.send("MKCOL", `/dav/home/${path}`);
  const page = await openAs(ben, "/p/home", { hasWorker: false });
  const row = page.getByRole("row", { name: /Trip/ });
  await expect(row).toBeVisible();
  async function remove() {
    await row.click({ button: "right" });
    await page.getByRole("menuitem", { name: "Delete" }).click();
  }

  // The file arrives just before the deletion.
  await page.route("**/changes", (route) => server.put("Trip/Day/new.jpg").then(() => route.continue()), {
    times: 1,
  });
  const reloaded = page.waitForResponse("**/changes").then(() => page.waitForResponse(/\/entries\?/));
  await remove();
  await expect(page.getByText("This has changed in the meantime").first()).toBeVisible();
  await reloaded;
  await remove();
  await expect(row).toBeHidden();
});

/** Adds files as admin, and lets Ben move them to his own project. */
async function moveOut(server, ben, paths) {
  for (const path of paths) await server.put(path);
  const deltas = paths.map((path) => ({ op: "rename", path, to: path, to_project: "Rowing club" }));
  await server.change(deltas, ben);
}

test("moved files are listed apart, and lead members to their new place", async ({
  server,
  ben,
  openDeleted,
}) => {
  await deleteAll(server, ben, ["Old.txt"]);
  await moveOut(server, ben, ["Boats.txt", "Oars.txt"]);
  const page = await openDeleted(ben);
  const moved = page.getByRole("region", { name: "2 files moved out by you" });
  await expect(moved.getByText("from home to Rowing club")).toHaveCount(2);
  await expect(moved.getByRole("button", { name: /Restore|Undo/ })).toHaveCount(0);
  await expect(page.getByRole("region", { name: "1 file deleted by you" })).toBeVisible();
  await expectAccessible(page);

  await moved.getByRole("button", { name: "Purge Oars.txt" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Purge", exact: true }).click();
  await expect(page.getByRole("region", { name: "1 file moved out by you" })).toBeVisible();
  await page.getByRole("link", { name: "Show Boats.txt in Rowing club" }).click();
  await expect(page).toHaveURL(/\/p\/Rowing%20club$/);
  await expect(page.getByRole("row", { name: /Oars/ })).toBeVisible();
  expectNoFaults(page);
});

test("files that moved out of reach can be restored, and the restore undone", async ({
  server,
  anna,
  ben,
  openDeleted,
}) => {
  await moveOut(server, ben, ["Boats.txt", "Oars.txt"]);
  const page = await openDeleted(anna);
  const moved = page.getByRole("region", { name: "2 files moved out by ben" });
  await expect(moved.getByRole("button", { name: "Restore Boats.txt" })).toBeVisible();
  await expect(moved.getByRole("link")).toHaveCount(0);
  await moved.getByRole("button", { name: "Restore", exact: true }).click();
  await expect(page.getByText("Restored 2 items")).toBeVisible();
  expect(await server.text("Boats.txt")).toBe("Boats.txt");

  await page.getByRole("button", { name: "Undo", exact: true }).click();
  await expect(page.getByRole("region", { name: "2 files deleted by you" })).toBeVisible();
  await server.send("GET", "/dav/Rowing%20club/Boats.txt", { by: ben });
  expectNoFaults(page);
});

test("undoing a person's changes skips the files that they moved in or out", async ({
  server,
  ben,
  openDeleted,
}) => {
  await moveOut(server, ben, ["Boats.txt"]);
  const page = await openDeleted(ben);
  await page.getByRole("button", { name: "Undo changes" }).click();
  for (const [project, reason] of [
    ["home", "It has moved to another project"],
    ["Rowing club", "It was moved here from another project"],
  ]) {
    await page.getByRole("dialog").getByLabel("Project").selectOption({ label: project });
    await page.getByRole("combobox", { name: "User" }).selectOption("ben");
    await page.getByRole("button", { name: "Preview" }).click();
    await expect(page.getByRole("list", { name: "1 item skipped" })).toContainText(reason);
    await page.getByRole("button", { name: "Back", exact: true }).click();
  }
  expectNoFaults(page);
});

test("the old address of a folder that became a project leads only members there", async ({
  server,
  ben,
  openAs,
}) => {
  for (const path of ["Trip", "Trip/Day"]) await server.send("MKCOL", `/dav/home/${path}`);
  await server.put("Trip/Day/plan.txt");
  await server.send("POST", "/api/projects/home/split", { by: ben, body: { path: "Trip" } });
  const page = await openAs(ben, "/p/home/Trip/Day");
  await expect(page).toHaveURL(/\/p\/Trip\/Day$/);
  await expect(page.getByRole("row", { name: /plan/ })).toBeVisible();

  const newcomer = await openAs(await server.addUser("cleo"), "/p/home/Trip/Day");
  await expect(newcomer.getByText("This folder does not exist")).toBeVisible();
  await expect(newcomer).toHaveURL(/\/p\/home\/Trip\/Day$/);
});

test("a file is not deleted if someone else has just changed it", async ({ server, ben, openAs }) => {
  await server.put("plan.txt", "old");
  const page = await openAs(ben, "/p/home", { hasWorker: false });
  await page.route("**/changes", (route) => server.put("plan.txt", "new").then(() => route.continue()));
  await page.getByRole("row", { name: /plan/ }).click({ button: "right" });
  await page.getByRole("menuitem", { name: "Delete" }).click();
  await expect(page.getByText("This has changed in the meantime").first()).toBeVisible();
});

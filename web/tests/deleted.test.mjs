// The deleted files page: one click restores everything that one person deleted.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { assertAccessible, assertNoFaults, closeWithEscape, logIn, startBrowser } from "./browser.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna, ben;
before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  [anna, ben] = [await server.addUser("anna"), await server.addUser("ben", "owner")];
  await server.send("POST", "/api/projects", { by: ben, body: { name: "Rowing club" } });
});
afterEach(() => browser.closePages());
after(() => Promise.all([server?.stop(), browser?.close()]));

/** Adds files as admin, and deletes them all as `by`. */
async function deleteAll(by, paths) {
  for (const path of paths) await server.put(path);
  const deltas = paths.map((path) => ({ op: "delete", path }));
  await server.send("POST", "/api/projects/home/changes", { by, body: { deltas } });
}

async function openDeleted(user, options) {
  const page = await browser.open(`${server.url}/deleted`, options);
  await logIn(page, user);
  await page.getByRole("heading", { level: 1, name: "Deleted files" }).waitFor();
  return page;
}

test("one click restores everything a person deleted, and one more undoes that", async () => {
  await server.send("MKCOL", "/dav/home/Photos");
  const photos = Array.from({ length: 214 }, (_, at) => `Photos/${1000 + at}.jpg`);
  await deleteAll(anna, photos);
  await server.send("PUT", "/dav/Rowing%20club/Members.txt", { by: ben, body: "x" });
  await server.send("DELETE", "/dav/Rowing%20club/Members.txt", { by: ben });
  const page = await openDeleted(ben);
  const group = page.getByRole("region", { name: "214 files deleted by anna" });
  await group.getByText("211 more").waitFor();
  await page.getByRole("region", { name: "1 file deleted by you" }).getByText("from Rowing club").waitFor();
  await assertAccessible(page);

  await group.getByRole("button", { name: "Undo this" }).click();
  await page.getByText("Restored 214 items").waitFor();
  await group.waitFor({ state: "detached" });
  const present = await server.send("GET", "/api/projects/home/entries?path=Photos");
  assert.equal((await present.json()).total, 214);
  await page.getByRole("button", { name: "Undo", exact: true }).click();
  await page.getByText("215 files deleted by you").waitFor();
  assertNoFaults(page);
});

test("a single file can be restored, and an owner can delete another permanently", async () => {
  await deleteAll(anna, ["Wanted.txt", "Secret.txt"]);
  const page = await openDeleted(ben, { size: "phone" });
  await assertAccessible(page);
  await page.setViewportSize({ width: 1280, height: 800 });
  await page.getByRole("button", { name: "Restore Wanted.txt" }).click();
  await page.getByText("Restored “Wanted.txt”").waitFor();
  await page.getByRole("button", { name: "Delete Secret.txt forever" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Delete forever" }).click();
  await page.getByText("Permanently deleted “Secret.txt”").waitFor();
  await page.getByRole("region", { name: /by anna/ }).waitFor({ state: "detached" });
  assertNoFaults(page);
});

test("only owners can delete permanently, and viewers cannot restore", async () => {
  await deleteAll(server.admin, ["Old.txt"]);
  const viewer = await server.addUser("eva", "viewer");
  for (const [user, buttons] of [
    [anna, ["Undo this", "Restore Old.txt"]],
    [viewer, []],
  ]) {
    const page = await openDeleted(user);
    const group = page.getByRole("region", { name: "1 file deleted by admin" });
    await group.waitFor();
    const names = await group
      .getByRole("button")
      .evaluateAll((all) => all.map((button) => button.ariaLabel ?? button.innerText.trim()));
    assert.deepEqual(names, buttons);
  }
});

test("deleted files show icons for their types, and the page states the retention period", async () => {
  await deleteAll(await server.addUser("finn"), ["Plan.PDF", "Costs.xlsx"]);
  const page = await openDeleted(anna);
  const group = page.getByRole("region", { name: "2 files deleted by finn" });
  await group.locator("li", { hasText: "Plan.PDF" }).locator(".kind-pdf").waitFor();
  await group.locator("li", { hasText: "Costs.xlsx" }).locator(".kind-sheet").waitFor();
  await page.getByText(/^Kept .*30 days, then permanently deleted$/).waitFor();
  assertNoFaults(page);
});

test("the changes of one device can be previewed and undone by keyboard, and the undo taken back", async () => {
  const gus = await server.addUser("gus");
  const made = await server.send("POST", "/api/tokens", {
    by: gus,
    body: { name: "laptop", scopes: "write" },
  });
  const laptop = { user: "gus", password: (await made.json()).token };
  const put = (path, body, by) => server.send("PUT", `/dav/home/${path}`, { body, by });
  const read = async (path) => (await server.send("GET", `/dav/home/${path}`)).text();
  for (const path of ["beach.jpg", "list.txt"]) await put(path, "good", gus);
  for (const path of ["beach.jpg", "list.txt", "ransom.txt"]) await put(path, "encrypted", laptop);
  await server.change([{ op: "rename", path: "beach.jpg", to: "beach.jpg.locked" }], laptop);
  await put("list.txt", "rewritten", anna);

  const page = await openDeleted(anna, { size: "phone", scheme: "dark" });
  const button = (name) => page.getByRole("button", { name, exact: true });
  await button("Undo changes").press("Enter");
  await page.getByLabel("Person").selectOption("gus");
  await page.getByLabel("Device").selectOption("laptop");
  await button("Preview").press("Enter");
  await page.getByText("This undoes 2 changes (1 overwritten, 1 new)").waitFor();
  await page.getByText("beach.jpg.locked → beach.jpg").waitFor();
  await assertAccessible(page);
  assert.equal(await read("ransom.txt"), "encrypted");

  await button("Undo 2 changes").press("Enter");
  await page.locator(":focus", { hasText: "Undid 2 changes" }).waitFor();
  const skipped = await page.getByRole("list", { name: "1 item skipped" }).innerText();
  assert.match(skipped, /^list\.txt\s+It has newer changes/);
  assert.deepEqual([await read("beach.jpg"), await read("list.txt")], ["good", "rewritten"]);
  await assert.rejects(read("ransom.txt"), /: 404 /);

  await button("Take this back").press("Enter");
  await page.getByText("Took back 2 changes").waitFor();
  assert.equal(await read("beach.jpg.locked"), "encrypted");
  await closeWithEscape(page);
  await page.locator(":focus", { hasText: "Undo changes" }).waitFor();
  assertNoFaults(page);
});

test("a group lists the newest file first and temporary files last, and restores the newest", async () => {
  const by = await server.addUser("ida");
  const files = [
    ["notes.txt", "old and long"],
    ["notes.txt", "new"],
    ["4913", ""],
    [".notes.txt.swp", "swap"],
  ];
  for (const [name, body] of files) {
    await server.send("PUT", `/dav/private/${name}`, { by, body });
    await server.send("DELETE", `/dav/private/${name}`, { by });
  }
  const page = await openDeleted(by);
  const group = page.getByRole("region", { name: "4 files deleted by you" });
  await group.getByText("1 more").click();
  assert.match(await group.getByRole("list").innerText(), /^notes\.txt.*3 B.*12 B.*\.swp.*4913/s);
  await group.getByRole("button", { name: "Undo this" }).click();
  await page.getByText("Restored 3 items").waitFor();
  assert.equal(await (await server.send("GET", "/dav/private/notes.txt", { by })).text(), "new");
});

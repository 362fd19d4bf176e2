// The file list, used with mouse and keyboard while others change the same folder.

import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { holdRequests, routeFirst } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";
import { row } from "./locators.mjs";

const names = (page) => page.locator(".file-row .name a");

const test = base.extend({
  /** Creates a folder with these files, and opens it as Anna. */
  openFolder: ({ server, anna, openAs }, use) =>
    use(async (name, files, options) => {
      await server.send("MKCOL", `/dav/home/${name}`);
      for (const file of files) await server.put(`${name}/${file}`);
      const page = await openAs(anna, "/", options);
      await page.getByRole("link", { name, exact: true }).click();
      await expect(page.getByRole("heading", { name, level: 1 })).toBeVisible();
      return page;
    }),
});

test("renaming, moving and deleting a file can each be undone @gate", async ({ openFolder }) => {
  const page = await openFolder("Desk", ["a.txt", "b.txt"]);
  await row(page, "a.txt").click({ position: { x: 300, y: 10 } });
  await page.keyboard.press("F2");
  await page.keyboard.type("notes");
  await page.keyboard.press("Enter");
  await expect(row(page, "notes.txt")).toBeVisible();
  await page.getByRole("button", { name: "Undo" }).click();
  await expect(page.getByText("Undone")).toBeVisible();
  await expect(row(page, "a.txt")).toBeVisible();

  await page.getByRole("button", { name: "Add", exact: true }).click();
  await page.getByRole("menuitem", { name: "New folder" }).click();
  await page.getByRole("dialog").getByLabel("Name").fill("Old");
  await page.keyboard.press("Enter");
  await expect(row(page, "Old")).toBeVisible();
  await row(page, "b.txt").dragTo(row(page, "Old"));
  await expect(page.getByText("Moved to “Old”")).toBeVisible();
  await expect(row(page, "b.txt")).toHaveCount(0);
  await page.keyboard.press("Control+z");
  await expect(page.getByText("Undone")).toBeVisible();
  await expect(row(page, "b.txt")).toBeVisible();

  await row(page, "Old").click({ position: { x: 300, y: 10 } });
  await page.keyboard.press("Shift+End");
  await page.keyboard.press("Delete");
  await expect(page.getByRole("heading", { name: "Nothing here yet" })).toBeVisible();
  await page.getByRole("button", { name: "Undo" }).click();
  await expect(row(page, "b.txt")).toBeVisible();
  await expect(names(page)).toHaveCount(3);
  expectNoFaults(page);
});

test("other users' changes appear without clearing the selection @gate", async ({ server, openFolder }) => {
  const page = await openFolder("Shared", ["b.txt", "c.txt"]);
  await row(page, "c.txt").click({ position: { x: 300, y: 10 } });
  await server.put("Shared/a.txt");
  await expect(row(page, "a.txt")).toBeVisible();
  await expect(names(page)).toHaveText(["a.txt", "b.txt", "c.txt"]);
  await expect(row(page, "c.txt")).toHaveAttribute("aria-selected", "true");
  await expect(page.getByText("admin changed a.txt just now")).toBeVisible();
  await server.send("DELETE", "/dav/home/Shared/b.txt");
  await expect(row(page, "b.txt")).toHaveCount(0);
  expectNoFaults(page);
});

test("a tap opens a file, or extends a selection started by a long press", async ({ openFolder }) => {
  const page = await openFolder("Pocket", ["a.txt", "b.txt"], { size: "phone" });
  const beside = { position: { x: 250, y: 30 } };
  await row(page, "a.txt").tap(beside);
  await page.getByRole("dialog", { name: "a.txt" }).getByRole("button", { name: "Close" }).tap();
  await expect(page.getByRole("dialog")).toHaveCount(0);
  await expect(page.getByRole("row", { selected: true })).toHaveCount(0);

  const { y } = await row(page, "a.txt").boundingBox();
  const cdp = await page.context().newCDPSession(page);
  await cdp.send("Input.dispatchTouchEvent", { type: "touchStart", touchPoints: [{ x: 250, y: y + 30 }] });
  await expect(page.getByRole("toolbar", { name: "1 selected" })).toBeVisible();
  await cdp.send("Input.dispatchTouchEvent", { type: "touchEnd", touchPoints: [] });
  await page.getByRole("link", { name: "b.txt" }).tap();
  await expect(page.getByRole("toolbar", { name: "2 selected" })).toBeVisible();
  await row(page, "a.txt").tap(beside);
  await expect(page.getByRole("toolbar", { name: "1 selected" })).toBeVisible();
  expectNoFaults(page);
});

test("rows do not shift while several are selected", async ({ openFolder }) => {
  const page = await openFolder("Boxes", ["a.txt", "b.txt", "c.txt"]);
  const box = (name) => page.getByRole("checkbox", { name: `Select ${name}` });
  await box("a.txt").click();
  const last = await box("c.txt").boundingBox();
  await box("b.txt").click();
  await expect(page.getByRole("toolbar", { name: "2 selected" })).toBeVisible();
  await expect.poll(() => box("c.txt").boundingBox()).toEqual(last);
  await page.mouse.click(last.x - 4, last.y - 4);
  await expect(page.getByRole("toolbar", { name: "3 selected" })).toBeVisible();
  await expectAccessible(page);
  await box("a.txt").dblclick();
  await expect.poll(() => page.evaluate(() => location.search), "no file is open").toBe("");
  expectNoFaults(page);
});

test("a file manager's link opens the versions of a file", async ({ openFolder }) => {
  const page = await openFolder("Linked", ["a.txt", "b.txt"]);
  await page.goto(`${page.url()}/?open=b.txt&details`);
  await expect(page.getByRole("dialog").getByRole("heading", { name: "Versions" })).toBeVisible();
  expectNoFaults(page);
});

test("on a phone, menus offer a folder's commands and a file's versions", async ({ openFolder }) => {
  const name = "The second floor and the attic above the garage";
  const page = await openFolder(name, ["a.txt", "b.txt"], { size: "phone" });
  await page.getByRole("button", { name: "More for b.txt" }).tap();
  await page.getByRole("menuitem", { name: "Details and versions" }).tap();
  const details = page.getByRole("complementary", { name: "Details" });
  await expect(details.getByRole("heading", { name: "b.txt" })).toBeVisible();
  await expect(details.getByRole("heading", { name: "Versions" })).toBeVisible();
  await details.getByRole("button", { name: "Close" }).tap();

  await expect
    .poll(() => page.locator(".main").evaluate((main) => main.scrollWidth <= main.clientWidth))
    .toBe(true);
  await page.getByRole("button", { name: "Actions for this folder" }).tap();
  await page.getByRole("menuitem", { name: "Share" }).tap();
  await expect(page.getByRole("dialog", { name: `Share “${name}”` })).toBeVisible();
  expectNoFaults(page);
});

test("a tap outside a menu or the sidebar only closes it", async ({ openFolder }) => {
  const page = await openFolder("Sheets", ["a.txt"], { size: "phone" });
  await expect(row(page, "a.txt")).toBeVisible();
  const { y } = await row(page, "a.txt").boundingBox();
  for (const [button, opened] of [
    ["More for a.txt", page.getByRole("menu")],
    ["Menu", page.getByRole("link", { name: "Starred" })],
  ]) {
    await page.getByRole("button", { name: button, exact: true }).tap();
    await expect(opened).toBeVisible();
    await page.touchscreen.tap(325, y + 30);
    await expect(opened).toBeHidden();
    await expect.poll(() => page.evaluate(() => location.search), "no file is open").toBe("");
  }
  expectNoFaults(page);
});

test("a folder can be moved into a new folder, but not into itself", async ({ server, anna, openAs }) => {
  await server.change(
    ["Box", "Shelf"].map((name) => ({ op: "mkdir", path: `Attic/${name}`, parents: true })),
  );
  const page = await openAs(anna, "/p/home/Attic");
  await page.getByRole("button", { name: "More for Box" }).click();
  await page.getByRole("menuitem", { name: "Move to" }).click();
  const picker = page.getByRole("dialog", { name: "Move “Box” to" });
  await expect(picker.getByRole("button", { name: "Shelf" })).toBeVisible();
  await expect(picker.getByRole("listitem")).toHaveText(["Shelf"]);
  await expect(picker.getByRole("button", { name: "Move here" }), "it is here already").toBeDisabled();
  await picker.getByRole("button", { name: "New folder" }).click();
  await page.getByRole("dialog", { name: "New folder" }).getByLabel("Name").fill("Cellar");
  await page.keyboard.press("Enter");
  await picker.getByRole("button", { name: "Move here" }).click();
  await expect(page.getByText("Moved to “Cellar”")).toBeVisible();
  await server.send("GET", "/api/projects/home/files/Attic/Cellar/Box?meta");
  expectNoFaults(page);
});

test("an empty folder offers to add files", async ({ openFolder }) => {
  const page = await openFolder("Bare", []);
  await expect(page.getByRole("button", { name: "Add files" })).toBeVisible();
  await page.getByRole("button", { name: "New folder" }).click();
  await page.getByRole("dialog").getByLabel("Name").fill("First");
  await page.keyboard.press("Enter");
  await expect(row(page, "First")).toBeVisible();
  expectNoFaults(page);
});

test("a viewer is offered no commands that the server would reject @gate", async ({ server, openAs }) => {
  const ben = await server.addUser("ben", "viewer");
  await server.put("read.txt");
  const page = await openAs(ben);
  await row(page, "read.txt").click({ button: "right" });
  const commands = async () =>
    (await page.getByRole("menuitem").allInnerTexts()).map((text) => text.split("\n")[0]);
  await expect.poll(commands).toEqual(["Open", "Download", "Details and versions", "Add star"]);
  await page.getByRole("menuitem", { name: "Add star" }).click();
  await expect(row(page, "read.txt").getByRole("img", { name: "Starred" })).toBeVisible();
  await expect(page.getByRole("button", { name: "Add", exact: true })).toHaveCount(0);
});

test("names are shown literally, and never executed", async ({ server, openFolder }) => {
  const odd = [`<img src=x onerror=alert(1)>`, `"'\`$&{{7*7}}`, "a\u202Egpj.exe", "100% #1?.txt"];
  const page = await openFolder("Odd", []);
  for (const name of odd)
    await server.send("PUT", `/dav/home/Odd/${encodeURIComponent(name)}`, { body: "x" });
  // That character would reverse the end of the name.
  for (const name of odd) await expect(row(page, name.replace("\u202E", "\uFFFD"))).toBeVisible();
  expectNoFaults(page);
});

for (const size of ["desktop", "phone"])
  for (const scheme of ["light", "dark"])
    test(`the list is accessible: ${size}, ${scheme}`, async ({ openFolder }) => {
      const page = await openFolder(`${size} ${scheme}`, ["a.txt", "b.jpg"], { size, scheme });
      await expect(row(page, "b.jpg")).toBeVisible();
      await expectAccessible(page);
    });

test("a folder shows its size, keeps it current, and sends one request at a time", async ({
  server,
  openFolder,
}) => {
  const page = await openFolder("Sized", ["a"], { hasWorker: false });
  await expect(page.getByText("1 item · 7 B")).toBeVisible();
  await page.clock.install();
  const held = [];
  await routeFirst(page, "**/Sized?meta=true", (route) => held.push(route), 2);
  for (const name of ["b", "c"]) {
    await server.put(`Sized/${name}`);
    await expect(row(page, name)).toBeVisible();
    await page.clock.fastForward(10_000);
    await expect.poll(() => held.length).toBe(1);
  }
  // Any request caused by the last change would have arrived before this one.
  await page.evaluate(() => fetch("/healthz"));
  expect(held).toHaveLength(1);
  await held[0].continue();
  await expect(page.getByText("3 items · 21 B")).toBeVisible();
  await expect.poll(() => held.length).toBe(2);
});

test("a long copy shows its progress, and then its result without waiting for events", async ({
  server,
  openFolder,
}) => {
  const page = await openFolder("Large", [], { hasWorker: false });
  await page.routeWebSocket("**/api/events", () => {});
  const address = page.url();
  await page.goto("about:blank");
  // Each round doubles the folder. Copying 131,072 entries takes a few seconds.
  const deltas = [{ op: "mkdir", path: "Large/tree" }];
  for (let round = 0; round < 17; round++) {
    deltas.push({ op: "copy", path: "Large/tree", to: "Large/half" });
    deltas.push({ op: "rename", path: "Large/half", to: `Large/tree/${round}` });
  }
  await server.send("POST", "/api/projects/home/changes", { body: { deltas } });
  await page.goto(address);
  await row(page, "tree").click({ button: "right" });
  await page.getByRole("menuitem", { name: "Copy to" }).click();
  const release = await holdRequests(page, "**/api/jobs/*");
  await page.getByRole("button", { name: "Copy here" }).click();
  await expect(page.getByText(/Still working: [\d,]+ items? so far/)).toBeVisible();
  await expect(page.getByRole("button", { name: "Cancel" })).toBeVisible();
  release();
  // A debug build can take minutes, so only the timeout of the whole test applies.
  await expect(page.getByText("Copied to “Large”")).toBeVisible({ timeout: 0 });
  await expect(row(page, "tree (2)")).toBeVisible();
  expectNoFaults(page);
});

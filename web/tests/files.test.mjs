// The file list, used with mouse and keyboard while others change the same folder.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, routeFirst, startBrowser } from "./browser.mjs";
import { until } from "./device.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna;

before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  anna = await server.addUser("anna");
});
afterEach(() => browser.closePages());
after(() => Promise.all([browser?.close(), server?.stop()]));

/** Opens a separate folder for one test. */
async function openFolder(name, files, options) {
  await server.send("MKCOL", `/dav/home/${name}`);
  for (const file of files) await server.put(`${name}/${file}`);
  const page = await browser.open(server.url, options);
  await logIn(page, anna);
  await page.getByRole("link", { name, exact: true }).click();
  await page.getByRole("heading", { name, level: 1 }).waitFor();
  return page;
}

const row = (page, name) =>
  page.getByRole("row").filter({ has: page.getByRole("link", { name, exact: true }) });
const names = (page) => page.locator(".file-row .name a").allInnerTexts();

test("renaming, moving and deleting a file can each be undone", async () => {
  const page = await openFolder("Desk", ["a.txt", "b.txt"]);
  await row(page, "a.txt").click({ position: { x: 300, y: 10 } });
  await page.keyboard.press("F2");
  await page.keyboard.type("notes");
  await page.keyboard.press("Enter");
  await row(page, "notes.txt").waitFor();
  await page.getByRole("button", { name: "Undo" }).click();
  await row(page, "a.txt").waitFor();

  await page.getByRole("button", { name: "Add" }).click();
  await page.getByRole("menuitem", { name: "New folder" }).click();
  await page.getByRole("dialog").getByLabel("Name").fill("Old");
  await page.keyboard.press("Enter");
  await row(page, "Old").waitFor();
  await row(page, "b.txt").dragTo(row(page, "Old"));
  await page.getByText("Moved to “Old”").waitFor();
  await row(page, "b.txt").waitFor({ state: "detached" });
  await page.keyboard.press("Control+z");
  await row(page, "b.txt").waitFor();

  await row(page, "Old").click({ position: { x: 300, y: 10 } });
  await page.keyboard.press("Shift+End");
  await page.keyboard.press("Delete");
  await page.getByRole("heading", { name: "Nothing here yet" }).waitFor();
  await page.getByRole("button", { name: "Undo" }).click();
  await row(page, "b.txt").waitFor();
  assert.equal((await names(page)).length, 3);
  assertNoFaults(page);
});

test("other users' changes appear without clearing the selection", async () => {
  const page = await openFolder("Shared", ["b.txt", "c.txt"]);
  await row(page, "c.txt").click({ position: { x: 300, y: 10 } });
  await server.put("Shared/a.txt");
  await row(page, "a.txt").waitFor();
  assert.deepEqual(await names(page), ["a.txt", "b.txt", "c.txt"]);
  assert.equal(await row(page, "c.txt").getAttribute("aria-selected"), "true");
  await page.getByText("admin changed a.txt just now").waitFor();
  await server.send("DELETE", "/dav/home/Shared/b.txt");
  await row(page, "b.txt").waitFor({ state: "detached" });
  assertNoFaults(page);
});

test("a tap opens a file, or extends a selection started by a long press", async () => {
  const page = await openFolder("Pocket", ["a.txt", "b.txt"], { size: "phone" });
  const beside = { position: { x: 250, y: 30 } };
  await row(page, "a.txt").tap(beside);
  await page.getByRole("dialog", { name: "a.txt" }).getByRole("button", { name: "Close" }).tap();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.equal(await page.getByRole("row", { selected: true }).count(), 0);

  const { y } = await row(page, "a.txt").boundingBox();
  const cdp = await page.context().newCDPSession(page);
  await cdp.send("Input.dispatchTouchEvent", { type: "touchStart", touchPoints: [{ x: 250, y: y + 30 }] });
  await page.getByRole("toolbar", { name: "1 selected" }).waitFor();
  await cdp.send("Input.dispatchTouchEvent", { type: "touchEnd", touchPoints: [] });
  await page.getByRole("link", { name: "b.txt" }).tap();
  await page.getByRole("toolbar", { name: "2 selected" }).waitFor();
  await row(page, "a.txt").tap(beside);
  await page.getByRole("toolbar", { name: "1 selected" }).waitFor();
  assertNoFaults(page);
});

test("rows do not shift while several are selected", async () => {
  const page = await openFolder("Boxes", ["a.txt", "b.txt", "c.txt"]);
  const box = (name) => page.getByRole("checkbox", { name: `Select ${name}` });
  await box("a.txt").click();
  const last = await box("c.txt").boundingBox();
  await box("b.txt").click();
  await page.getByRole("toolbar", { name: "2 selected" }).waitFor();
  assert.deepEqual(await box("c.txt").boundingBox(), last);
  await page.mouse.click(last.x - 4, last.y - 4);
  await page.getByRole("toolbar", { name: "3 selected" }).waitFor();
  await assertAccessible(page);
  await box("a.txt").dblclick();
  assert.equal(await page.evaluate(() => location.search), "", "no file is open");
  assertNoFaults(page);
});

test("on a phone, menus offer a folder's commands and a file's versions", async () => {
  const name = "The second floor and the attic above the garage";
  const page = await openFolder(name, ["a.txt", "b.txt"], { size: "phone" });
  await page.getByRole("button", { name: "More for b.txt" }).tap();
  await page.getByRole("menuitem", { name: "Details and versions" }).tap();
  const details = page.getByRole("complementary", { name: "Details" });
  await details.getByRole("heading", { name: "b.txt" }).waitFor();
  await details.getByRole("heading", { name: "Versions" }).waitFor();
  await details.getByRole("button", { name: "Close" }).tap();

  assert.ok(await page.locator(".main").evaluate((main) => main.scrollWidth <= main.clientWidth));
  await page.getByRole("button", { name: "Actions for this folder" }).tap();
  await page.getByRole("menuitem", { name: "Share" }).tap();
  await page.getByRole("dialog", { name: `Share “${name}”` }).waitFor();
  assertNoFaults(page);
});

test("a tap outside a menu or the sidebar only closes it", async () => {
  const page = await openFolder("Sheets", ["a.txt"], { size: "phone" });
  await row(page, "a.txt").waitFor();
  const { y } = await row(page, "a.txt").boundingBox();
  for (const [button, opened] of [
    ["More for a.txt", page.getByRole("menu")],
    ["Menu", page.getByRole("link", { name: "Starred" })],
  ]) {
    await page.getByRole("button", { name: button, exact: true }).tap();
    await opened.waitFor();
    await page.touchscreen.tap(325, y + 30);
    await opened.waitFor({ state: "hidden" });
    assert.equal(await page.evaluate(() => location.search), "", "no file is open");
  }
  assertNoFaults(page);
});

test("a folder can be moved into a new folder, but not into itself", async () => {
  await server.change(
    ["Box", "Shelf"].map((name) => ({ op: "mkdir", path: `Attic/${name}`, parents: true })),
  );
  const page = await browser.open(`${server.url}/p/home/Attic`);
  await logIn(page, anna);
  await page.getByRole("button", { name: "More for Box" }).click();
  await page.getByRole("menuitem", { name: "Move to" }).click();
  const picker = page.getByRole("dialog", { name: "Move “Box” to" });
  await picker.getByRole("button", { name: "Shelf" }).waitFor();
  assert.deepEqual(await picker.getByRole("listitem").allInnerTexts(), ["Shelf"]);
  assert.ok(await picker.getByRole("button", { name: "Move here" }).isDisabled(), "it is here already");
  await picker.getByRole("button", { name: "New folder" }).click();
  await page.getByRole("dialog", { name: "New folder" }).getByLabel("Name").fill("Cellar");
  await page.keyboard.press("Enter");
  await picker.getByRole("button", { name: "Move here" }).click();
  await page.getByText("Moved to “Cellar”").waitFor();
  await server.send("GET", "/api/projects/home/files/Attic/Cellar/Box?meta");
  assertNoFaults(page);
});

test("an empty folder offers to add files", async () => {
  const page = await openFolder("Bare", []);
  await page.getByRole("button", { name: "Add files" }).waitFor();
  await page.getByRole("button", { name: "New folder" }).click();
  await page.getByRole("dialog").getByLabel("Name").fill("First");
  await page.keyboard.press("Enter");
  await row(page, "First").waitFor();
  assertNoFaults(page);
});

test("a viewer is offered no commands that the server would reject", async () => {
  const ben = await server.addUser("ben", "viewer");
  await server.put("read.txt");
  const page = await browser.open(server.url);
  await logIn(page, ben);
  await row(page, "read.txt").click({ button: "right" });
  const commands = await page.getByRole("menuitem").allInnerTexts();
  assert.deepEqual(
    commands.map((command) => command.split("\n")[0]),
    ["Open", "Download", "Details and versions", "Add star"],
  );
  await page.getByRole("menuitem", { name: "Add star" }).click();
  await row(page, "read.txt").getByRole("img", { name: "Starred" }).waitFor();
  assert.equal(await page.getByRole("button", { name: "Add" }).count(), 0);
});

test("names are shown literally, and never executed", async () => {
  const odd = [`<img src=x onerror=alert(1)>`, `"'\`$&{{7*7}}`, "a\u202Egpj.exe", "100% #1?.txt"];
  const page = await openFolder("Odd", []);
  for (const name of odd)
    await server.send("PUT", `/dav/home/Odd/${encodeURIComponent(name)}`, { body: "x" });
  // That character would reverse the end of the name.
  for (const name of odd) await row(page, name.replace("\u202E", "\uFFFD")).waitFor();
  assertNoFaults(page);
});

for (const size of ["desktop", "phone"])
  for (const scheme of ["light", "dark"])
    test(`the list is accessible: ${size}, ${scheme}`, async () => {
      const page = await openFolder(`${size} ${scheme}`, ["a.txt", "b.jpg"], { size, scheme });
      await row(page, "b.jpg").waitFor();
      await assertAccessible(page);
    });

test("a folder shows its size, keeps it current, and sends one request at a time", async () => {
  const page = await openFolder("Sized", ["a"], { hasWorker: false });
  await page.getByText("1 item · 7 B").waitFor();
  await page.clock.install();
  const held = [];
  await routeFirst(page, "**/Sized?meta=true", (route) => held.push(route), 2);
  for (const name of ["b", "c"]) {
    await server.put(`Sized/${name}`);
    await row(page, name).waitFor();
    await page.clock.fastForward(10_000);
    await until(() => held.length, 1);
  }
  // Any request caused by the last change would have arrived before this one.
  await page.evaluate(() => fetch("/healthz"));
  assert.equal(held.length, 1);
  await held[0].continue();
  await page.getByText("3 items · 21 B").waitFor();
  await until(() => held.length, 2);
});

// This test must be last, because every later page would compute the size of this tree.
test("a long copy shows its progress, and then its result without waiting for events", async () => {
  const page = await openFolder("Large", []);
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
  await page.getByRole("button", { name: "Copy here" }).click();
  await page.getByText(/Still working: [\d,]+ items so far/).waitFor();
  await page.getByRole("button", { name: "Cancel" }).waitFor();
  await page.getByText("Copied to “Large”").waitFor({ timeout: 120_000 });
  await row(page, "tree (2)").waitFor();
  assertNoFaults(page);
});

// The main flows using only the keyboard, and every shortcut that `?` lists.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { uploadWithShortcut, assertNoFaults, startBrowser } from "./browser.mjs";
import { startServer } from "./server.mjs";

let server, browser, page;
before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  const anna = await server.addUser("anna");
  page = await browser.open(server.url);
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await page.locator("input:focus").waitFor();
  await page.keyboard.type(anna.user);
  await press("Tab");
  await page.keyboard.type(`${anna.password}\n`);
  await heading("home").waitFor();
});
after(() => Promise.all([browser?.close(), server?.stop()]));

const heading = (name) => page.getByRole("heading", { name, exact: true });
const link = (name) => page.getByRole("grid").getByRole("link", { name, exact: true });
const selected = (name) => page.getByRole("row", { name, selected: true }).waitFor();
const gone = (what) => what.waitFor({ state: "detached" });

async function press(...keys) {
  for (const key of keys) await page.keyboard.press(key);
}

/** Presses Tab until the target has focus, then presses `key`. */
async function tabTo(target, key = "Enter") {
  await target.waitFor();
  for (let count = 0; !(await target.evaluate((one) => one === document.activeElement)); count++) {
    assert.ok(count < 40, `Tab does not reach ${target}`);
    await press("Tab");
  }
  await press(key);
}

/** Opens a new folder that contains these paths, with nothing focused. */
async function openFolder(name, paths) {
  const add = (path) => ({ op: "add", path: `${name}/${path}`, content: btoa(path), parents: true });
  await server.change([{ op: "mkdir", path: name }, ...paths.map(add)]);
  await page.goto(`${server.url}/p/home/${name}`);
  await page
    .getByText(/^\d+ items?( · |$)/)
    .first()
    .waitFor();
  await page.getByRole("button", { name: "Add", exact: true }).waitFor();
}

test("files can be added, renamed, moved and deleted by keyboard", async () => {
  await openFolder("Desk", []);
  await press("n");
  await page.locator("dialog input:focus").waitFor();
  await page.keyboard.type("Old\n");
  await link("Old").waitFor();
  await gone(page.getByRole("dialog"));
  await uploadWithShortcut(page, { name: "a.txt", mimeType: "text/plain", buffer: Buffer.from("a") });
  await link("a.txt").waitFor();
  await press("End", "F2");
  await page.keyboard.type("notes\n");
  await selected("notes.txt");

  await press("m");
  await tabTo(page.getByRole("button", { name: "Old", exact: true }));
  await page.getByText("No folders here").waitFor();
  await tabTo(page.getByRole("button", { name: "Move here" }));
  await page.getByText("Moved to “Old”").waitFor();
  await gone(link("notes.txt"));
  await press("Home", "Enter");
  await link("notes.txt").waitFor();
  await press("Delete");
  await heading("Nothing here yet").waitFor();
  await page.getByText("Deleted “notes.txt”").waitFor();
  await press("Control+z");
  await link("notes.txt").waitFor();
  await press("Backspace");
  await heading("Desk").waitFor();
  assert.equal(page.url(), `${server.url}/p/home/Desk`);
  assertNoFaults(page);
});

test("files can be selected, copied, cut and pasted by keyboard", async () => {
  await openFolder("Shelf", ["Zoo/kept.txt", "a 10.txt", "A 9.txt", "b.txt"]);
  const names = await page.locator(".file-row .name a").allInnerTexts();
  assert.deepEqual(names, ["Zoo", "A 9.txt", "a 10.txt", "b.txt"], "as people sort");
  await press("Control+a");
  await page.getByRole("toolbar", { name: "4 selected" }).waitFor();
  await press("Escape", "Home", "ArrowDown", "Shift+ArrowDown");
  await page.getByRole("toolbar", { name: "2 selected" }).waitFor();
  await press("Control+c", "Home", "Enter");
  await link("kept.txt").waitFor();
  await press("Control+v");
  await link("a 10.txt").waitFor();
  await press("'", "k", "e");
  await selected("kept.txt");
  await press("Control+x", "Backspace");
  await link("b.txt").waitFor();
  await press("Control+v");
  await page.getByText("Moved to “Shelf”").waitFor();
  await page.getByText("5 items").waitFor();
  assertNoFaults(page);
});

test("a file can be viewed, downloaded and shared, and its folder's history opened, by keyboard", async () => {
  await openFolder("Post", ["a.txt", "b.txt"]);
  await press("ArrowDown", "Space");
  await page.getByRole("dialog", { name: "a.txt" }).waitFor();
  await press("ArrowRight");
  await page.getByRole("dialog", { name: "b.txt" }).waitFor();
  await press("Space");
  await gone(page.getByRole("dialog"));
  await selected("b.txt");
  await press("i");
  await heading("Versions").waitFor();
  await press("i", "v");
  await page.getByRole("listbox").waitFor();
  await press("v");
  await selected("b.txt");
  await press("'", "a");
  await selected("a.txt");
  await press("Shift+F10");
  await page.getByRole("menu", { name: "a.txt" }).waitFor();
  const [download] = await Promise.all([page.waitForEvent("download"), press("d", "Enter")]);
  assert.equal(download.suggestedFilename(), "a.txt");

  await press("s");
  await tabTo(page.getByRole("dialog", { name: "Share “a.txt”" }).getByRole("switch"), "Space");
  await page.getByText("Link copied").waitFor();
  await press("Escape");
  await gone(page.getByRole("dialog"));
  await press("h");
  await page.getByText("In the past").waitFor();
  await press("Escape");
  await gone(page.getByText("In the past"));
  assertNoFaults(page);
});

test("shortcuts navigate to other pages, and single-letter shortcuts can be turned off", async () => {
  await openFolder("Far", ["needle.txt"]);
  for (const [key, name] of Object.entries({ r: "Recent", d: "Devices", f: "home" })) {
    await press("g", key);
    await heading(name).waitFor();
    assert.equal(await page.title(), `${name} · Larder`);
  }
  await press("Control+k");
  await page.locator("dialog input:focus").waitFor();
  await page.keyboard.type("needle");
  await page.getByRole("option", { name: "needle.txt" }).waitFor();
  await press("Alt+Enter");
  await link("needle.txt").waitFor();

  await press("?");
  const stored = page.waitForResponse((answer) => answer.request().method() === "PATCH");
  await tabTo(page.getByRole("switch", { name: "Single-key shortcuts" }), "Space");
  await stored;
  await page.reload();
  await link("needle.txt").waitFor();
  await press("n", "v", "/", "g", "r", "ArrowDown", "F2");
  await page.getByRole("textbox", { name: "New name" }).waitFor();
  assert.equal(page.url(), `${server.url}/p/home/Far`);
  assert.equal(await page.getByRole("dialog").count(), 0);
  assertNoFaults(page);
});

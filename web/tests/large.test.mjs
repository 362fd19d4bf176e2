// Folders that are much longer than the screen. `npm run figures` measures their performance.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { isScaledUp, nameAt, startServer } from "./server.mjs";

const count = isScaledUp ? 100_000 : 10_000;
const belowMiddle = count / 2 + 5;
const items = (number) => `${number.toLocaleString("en-GB")} items`;
const MAX_ROWS = 60;
let server, browser, anna;

before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  anna = await server.addUser("anna");
  await server.fill("Many", count);
});
after(() => Promise.all([browser?.close(), server?.stop()]));

const row = (page, index) => page.getByRole("row", { name: nameAt(index) });
const scroll = (page, part) =>
  page.getByRole("grid").evaluate((list, part) => (list.scrollTop = part * list.scrollHeight), part);

async function openLargeFolder(options) {
  const page = await browser.open(`${server.url}/p/home/Many`, options);
  await logIn(page, anna);
  await row(page, 0).waitFor();
  return page;
}

/** Asserts that a row is selected and fully visible. */
async function assertReached(page, index) {
  await page.getByRole("row", { name: nameAt(index), selected: true }).waitFor();
  const isVisible = await row(page, index).evaluate((row) => {
    const { left, top, bottom } = row.getBoundingClientRect();
    return [top + 2, bottom - 2].every((y) => row.contains(document.elementFromPoint(left + 100, y)));
  });
  assert.ok(isVisible, `${nameAt(index)} is hidden`);
  assert.ok((await page.getByRole("row").count()) <= MAX_ROWS);
}

for (const size of ["desktop", "phone"])
  test(`only the visible rows of a large folder are loaded: ${size}`, async () => {
    const page = await openLargeFolder({ size });
    let requests = 0;
    page.on("request", (request) => (requests += request.url().includes("/entries")));
    assert.equal(await page.getByRole("grid").getAttribute("aria-rowcount"), String(count + 1));
    await page.keyboard.press("End");
    await assertReached(page, count - 1);
    await page.keyboard.press("Home");
    await assertReached(page, 0);
    assert.ok(requests <= 3, `${requests} requests`);
    await page.keyboard.type("'FILE-0071");
    await assertReached(page, 7_100);
    assertNoFaults(page);
    await page.close();
  });

test("Select all loads large pages, shows its progress, and can be canceled", async () => {
  const page = await openLargeFolder({ hasWorker: false });
  let release;
  const canceled = new Promise((resolve) => (release = resolve));
  let requests = 0;
  await page.route("**/entries?*", (route) => (requests++, canceled.then(() => route.continue())));
  const all = page.getByRole("checkbox", { name: "Select all" });
  await all.click();
  await page.getByText("Selecting: 100 of").waitFor();
  await page.getByRole("button", { name: "Cancel" }).click();
  await page.getByText("Selecting").waitFor({ state: "detached" });
  release();
  await all.click();
  await page.getByText(`${count.toLocaleString("en-GB")} selected`).waitFor();
  assert.equal(requests, 1 + count / 1000);
  assert.equal(await page.getByText("Selecting").count(), 0);
  assertNoFaults(page);
  await page.close();
});

test("other users' changes do not move the rows, the selection or the active entry", async () => {
  const page = await openLargeFolder();
  await scroll(page, 0.5);
  await row(page, belowMiddle).click({ position: { x: 400, y: 10 } });
  const index = await row(page, belowMiddle).boundingBox();
  const added = ["a", "b", "c"].map((name) => `Many/${name}.txt`);
  await server.change(added.map((path) => ({ op: "add", path, content: "" })));
  await page.getByText(items(count + 3)).waitFor();
  assert.deepEqual(await row(page, belowMiddle).boundingBox(), index);
  await assertReached(page, belowMiddle);
  await page.keyboard.press("F2");
  assert.equal(await page.getByRole("textbox", { name: "New name" }).inputValue(), nameAt(belowMiddle));
  await page.keyboard.press("Escape");
  await server.change(added.map((path) => ({ op: "delete", path })));
  await page.getByText(items(count)).waitFor();
  assert.deepEqual(await row(page, belowMiddle).boundingBox(), index);

  await page.getByRole("button", { name: "Name" }).click();
  await row(page, count - 1).waitFor();
  assertNoFaults(page);
  await page.close();
});

test("all of 1,000,000 rows are reachable, despite the browser's page height limit", async () => {
  const total = 1_000_000;
  const page = await openLargeFolder();
  // Creating this many files would take minutes. `larder-bench` lists a real folder of this size.
  const [first] = (await (await server.send("GET", "/api/projects/home/entries?path=Many&limit=1")).json())
    .items;
  await page.route("**/entries?*", (route) => {
    const query = new URL(route.request().url()).searchParams;
    const offset = Number(query.get("offset"));
    const entry = (_, at) => ({ ...first, id: String(offset + at), name: nameAt(offset + at) });
    const listed = Array.from({ length: Math.min(query.get("limit"), total - offset) }, entry);
    return route.fulfill({ json: { items: listed, offset, total, next_cursor: null } });
  });
  await page.reload();
  await page.getByText(items(total)).waitFor();
  await page.keyboard.press("End");
  await assertReached(page, total - 1);
  for (let step = 2; step < 25; step++) {
    await page.keyboard.press("ArrowUp");
    await assertReached(page, total - step);
  }
  // The scroll bar skips no rows: one pixel scrolls by less than a row's height.
  await scroll(page, 0.75);
  await page.getByRole("row", { name: "file-7" }).first().waitFor();
  const seen = row(page, 750_060);
  const { y } = await seen.boundingBox();
  await page.getByRole("grid").evaluate((list) => {
    list.scrollTop += 1;
    return new Promise((resolve) => list.addEventListener("scroll", resolve, { once: true }));
  });
  const moved = y - (await seen.boundingBox()).y;
  assert.ok(moved > 0 && moved < 40, `${moved} pixels`);
  await scroll(page, 1);
  await row(page, total - 1).click({ position: { x: 400, y: 10 } });
  await assertReached(page, total - 1);
  assertNoFaults(page);
});

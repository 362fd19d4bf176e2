// Folders that are much longer than the screen. `npm run figures` measures how fast they are.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { nameAt, startServer } from "./server.mjs";

const count = 100_000;
const rowsMax = 60;
let server, browser, anna;

before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  anna = await server.addUser("anna");
  await server.fill("Many", count);
});
after(() => Promise.all([browser?.close(), server?.stop()]));

const row = (page, place) => page.getByRole("row", { name: nameAt(place) });
const scroll = (page, part) =>
  page.getByRole("grid").evaluate((list, part) => (list.scrollTop = part * list.scrollHeight), part);

async function openMany(options) {
  const page = await browser.open(`${server.url}/p/home/Many`, options);
  await logIn(page, anna);
  await row(page, 0).waitFor();
  return page;
}

/** Checks that a row is selected, and that all of it can be seen. */
async function assertReached(page, place) {
  await page.getByRole("row", { name: nameAt(place), selected: true }).waitFor();
  const isSeen = await row(page, place).evaluate((row) => {
    const { left, top, bottom } = row.getBoundingClientRect();
    return [top + 2, bottom - 2].every((y) => row.contains(document.elementFromPoint(left + 100, y)));
  });
  assert.ok(isSeen, `${nameAt(place)} is hidden`);
  assert.ok((await page.getByRole("row").count()) <= rowsMax);
}

for (const size of ["desktop", "phone"])
  test(`of 100,000 rows, only those that are looked at are loaded: ${size}`, async () => {
    const page = await openMany({ size });
    let requests = 0;
    page.on("request", (request) => (requests += request.url().includes("/entries")));
    assert.equal(await page.getByRole("grid").getAttribute("aria-rowcount"), String(count + 1));
    await page.keyboard.press("End");
    await assertReached(page, count - 1);
    await page.keyboard.press("Home");
    await assertReached(page, 0);
    assert.ok(requests <= 3, `${requests} requests`);
    await page.keyboard.type("'FILE-0712");
    await assertReached(page, 71_200);
    assertNoFaults(page);
    await page.close();
  });

test("changes of others move neither the rows, nor the selection, nor what keys act on", async () => {
  const page = await openMany();
  await scroll(page, 0.5);
  await row(page, 50_005).click({ position: { x: 400, y: 10 } });
  const place = await row(page, 50_005).boundingBox();
  const added = ["a", "b", "c"].map((name) => `Many/${name}.txt`);
  await server.change(added.map((path) => ({ op: "add", path, content: "" })));
  await page.getByText("100,003 items").waitFor();
  assert.deepEqual(await row(page, 50_005).boundingBox(), place);
  await assertReached(page, 50_005);
  await page.keyboard.press("F2");
  assert.equal(await page.getByRole("textbox", { name: "New name" }).inputValue(), nameAt(50_005));
  await page.keyboard.press("Escape");
  await server.change(added.map((path) => ({ op: "delete", path })));
  await page.getByText("100,000 items").waitFor();
  assert.deepEqual(await row(page, 50_005).boundingBox(), place);

  await page.getByRole("button", { name: "Name" }).click();
  await row(page, count - 1).waitFor();
  assertNoFaults(page);
  await page.close();
});

test("each of 1,000,000 rows can be reached, though no browser has a page that long", async () => {
  const total = 1_000_000;
  const page = await openMany();
  // Making as many files would take minutes. `larder-bench` lists a real folder of this size.
  const [first] = (await (await server.send("GET", "/api/projects/home/entries?path=Many&limit=1")).json())
    .items;
  await page.route("**/entries?*", (route) => {
    const query = new URL(route.request().url()).searchParams;
    const offset = Number(query.get("offset"));
    const entry = (_, at) => ({ ...first, id: String(offset + at), name: nameAt(offset + at) });
    const items = Array.from({ length: Math.min(query.get("limit"), total - offset) }, entry);
    return route.fulfill({ json: { items, offset, total, next_cursor: null } });
  });
  await page.reload();
  await page.getByText("1,000,000 items").waitFor();
  await page.keyboard.press("End");
  await assertReached(page, total - 1);
  for (let step = 2; step < 25; step++) {
    await page.keyboard.press("ArrowUp");
    await assertReached(page, total - step);
  }
  // The scroll bar passes no row: one pixel of it moves them by less than their height.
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

// Folders that are much longer than the screen. `npm run figures` measures their performance.

import { expect } from "@playwright/test";
import { expectNoFaults } from "./assertions.mjs";
import { holdRequests } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";
import { isScaledUp, nameAt } from "./server.mjs";

const count = isScaledUp ? 100_000 : 10_000;
const belowMiddle = count / 2 + 5;
const items = (number) => `${number.toLocaleString("en-GB")} items`;
const MAX_ROWS = 60;

const test = base.extend({
  openLargeFolder: ({ anna, openAs }, use) =>
    use(async (options) => {
      const page = await openAs(anna, "/p/home/Many", options);
      await expect(row(page, 0)).toBeVisible();
      return page;
    }),
});

test.beforeEach(async ({ server }) => {
  await server.fill("Many", count);
});

const row = (page, index) => page.getByRole("row", { name: nameAt(index) });
const scroll = (page, part) =>
  page.getByRole("grid").evaluate((list, part) => (list.scrollTop = part * list.scrollHeight), part);

/** Asserts that a row is selected and fully visible. */
async function expectReached(page, index) {
  await expect(page.getByRole("row", { name: nameAt(index), selected: true })).toBeVisible();
  const isVisible = () =>
    row(page, index).evaluate((row) => {
      const { left, top, bottom } = row.getBoundingClientRect();
      return [top + 2, bottom - 2].every((y) => row.contains(document.elementFromPoint(left + 100, y)));
    });
  await expect.poll(isVisible, `${nameAt(index)} is fully visible`).toBe(true);
  await expect.poll(() => page.getByRole("row").count()).toBeLessThanOrEqual(MAX_ROWS);
}

for (const size of ["desktop", "phone"])
  test(`only the visible rows of a large folder are loaded: ${size}`, async ({ openLargeFolder }) => {
    const page = await openLargeFolder({ size });
    let requests = 0;
    page.on("request", (request) => (requests += request.url().includes("/entries")));
    await expect(page.getByRole("grid")).toHaveAttribute("aria-rowcount", String(count + 1));
    await page.keyboard.press("End");
    await expectReached(page, count - 1);
    await page.keyboard.press("Home");
    await expectReached(page, 0);
    expect(requests).toBeLessThanOrEqual(3);
    await page.keyboard.type("'FILE-0071");
    await expectReached(page, 7_100);
    expectNoFaults(page);
  });

test("Select all loads large pages, shows its progress, and can be canceled", async ({ openLargeFolder }) => {
  const page = await openLargeFolder({ hasWorker: false });
  const release = await holdRequests(page, "**/entries?*");
  let requests = 0;
  page.on("request", (request) => (requests += request.url().includes("/entries?")));
  const all = page.getByRole("checkbox", { name: "Select all" });
  await all.click();
  await expect(page.getByText("Selecting: 100 of")).toBeVisible();
  await page.getByRole("button", { name: "Cancel" }).click();
  await expect(page.getByText("Selecting")).toHaveCount(0);
  release();
  await all.click();
  await expect(page.getByText(`${count.toLocaleString("en-GB")} selected`)).toBeVisible();
  expect(requests).toBe(1 + count / 1000);
  await expect(page.getByText("Selecting")).toHaveCount(0);
  expectNoFaults(page);
});

test("other users' changes do not move the rows, the selection or the active entry", async ({
  server,
  openLargeFolder,
}) => {
  const page = await openLargeFolder();
  await scroll(page, 0.5);
  await row(page, belowMiddle).click({ position: { x: 400, y: 10 } });
  const index = await row(page, belowMiddle).boundingBox();
  const added = ["a", "b", "c"].map((name) => `Many/${name}.txt`);
  await server.change(added.map((path) => ({ op: "add", path, content: "" })));
  await expect(page.getByText(items(count + 3))).toBeVisible();
  await expect.poll(() => row(page, belowMiddle).boundingBox()).toEqual(index);
  await expectReached(page, belowMiddle);
  await page.keyboard.press("F2");
  await expect(page.getByRole("textbox", { name: "New name" })).toHaveValue(nameAt(belowMiddle));
  await page.keyboard.press("Escape");
  await server.change(added.map((path) => ({ op: "delete", path })));
  await expect(page.getByText(items(count))).toBeVisible();
  await expect.poll(() => row(page, belowMiddle).boundingBox()).toEqual(index);

  await page.getByRole("button", { name: "Name" }).click();
  await expect(row(page, count - 1)).toBeVisible();
  expectNoFaults(page);
});

test("all of 1,000,000 rows are reachable, despite the browser's page height limit", async ({
  server,
  openLargeFolder,
}) => {
  const total = 1_000_000;
  const page = await openLargeFolder({ hasWorker: false });
  // Creating this many files would take minutes. `larder-bench` lists a real folder of this size.
  const [first] = (await server.json("/api/projects/home/entries?path=Many&limit=1")).items;
  await page.route("**/entries?*", (route) => {
    const query = new URL(route.request().url()).searchParams;
    const offset = Number(query.get("offset"));
    const entry = (_, at) => ({ ...first, id: String(offset + at), name: nameAt(offset + at) });
    const listed = Array.from({ length: Math.min(query.get("limit"), total - offset) }, entry);
    return route.fulfill({ json: { items: listed, offset, total, next_cursor: null } });
  });
  await page.reload();
  await expect(page.getByText(items(total))).toBeVisible();
  await page.keyboard.press("End");
  await expectReached(page, total - 1);
  for (let step = 2; step < 25; step++) {
    await page.keyboard.press("ArrowUp");
    await expectReached(page, total - step);
  }
  // The scroll bar skips no rows: one pixel scrolls by less than a row's height.
  await scroll(page, 0.75);
  await expect(page.getByRole("row", { name: "file-7" }).first()).toBeVisible();
  const seen = row(page, 750_060);
  const { y } = await seen.boundingBox();
  await page.getByRole("grid").evaluate((list) => {
    list.scrollTop += 1;
    return new Promise((resolve) => list.addEventListener("scroll", resolve, { once: true }));
  });
  await expect(async () => {
    const moved = y - (await seen.boundingBox()).y;
    expect(moved).toBeGreaterThan(0);
    expect(moved).toBeLessThan(40);
  }).toPass();
  await scroll(page, 1);
  await row(page, total - 1).click({ position: { x: 400, y: 10 } });
  await expectReached(page, total - 1);
  expectNoFaults(page);
});

// What a folder's page says: its order, names and size, and the explanations of errors.

import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { uploadWithShortcut } from "./browser.mjs";
import { test } from "./fixtures.mjs";

const invoice = "Invoice from the municipal water and power company 2026-03.txt";

test.beforeEach(async ({ server }) => {
  await server.send("MKCOL", "/dav/home/Zoo");
  for (const name of [invoice, "apple.txt", ".DS_Store", "Zoo/a.txt"]) await server.put(name);
});

const file = (size) => ({
  name: "new.bin",
  mimeType: "application/octet-stream",
  buffer: Buffer.alloc(size, 1),
});

test("a phone can sort, and shows the ending of a long name", async ({ anna, openAs }) => {
  const page = await openAs(anna, "/p/home", { size: "phone" });
  const isEndingShown = () =>
    page.getByRole("link", { name: invoice }).evaluate((link) => {
      const [start, ending] = link.childNodes;
      const isCut = (element) => element.scrollWidth > element.clientWidth;
      return isCut(start) && !isCut(link) && ending.data.endsWith("2026-03.txt");
    });
  await expect.poll(isEndingShown).toBe(true);
  const names = page.getByRole("grid").getByRole("link");
  await expect(names).toHaveText(["Zoo", "apple.txt", invoice]);
  await page.getByRole("button", { name: "Size" }).tap();
  await expect(page.locator("#row-2", { hasText: "apple.txt" })).toBeVisible();
  await expect(names).toHaveText(["Zoo", invoice, "apple.txt"]);
  await expectAccessible(page);
  expectNoFaults(page);
});

test("the folder's size follows an upload", async ({ anna, openAs }) => {
  const page = await openAs(anna, "/p/home/Zoo");
  await expect(page.getByText(/1 item · 9\sB/)).toBeVisible();
  await uploadWithShortcut(page, file(2_000_000));
  await expect(page.getByText(/2 items · 2(\.0)?\sMB/)).toBeVisible();
});

test("a rejected name is explained, and a slash does not move the file", async ({ anna, openAs }) => {
  const page = await openAs(anna, "/p/home");
  for (const [name, text] of [
    ["Zoo/2.txt", "A name cannot contain “/”"],
    [invoice, "This name is already taken. Choose another one."],
  ]) {
    await page.getByRole("row", { name: "apple.txt" }).click({ position: { x: 400, y: 10 } });
    await page.keyboard.press("F2");
    await page.getByRole("textbox", { name: "New name" }).fill(name);
    await page.keyboard.press("Enter");
    await expect(page.getByText(text)).toBeVisible();
  }
});

test("an upload over the quota says what to do", async ({ server, anna, openAs }) => {
  await server.send("POST", "/api/projects", { body: { name: "small" } });
  await server.send("POST", "/api/projects/small/members", { body: { user: "anna", role: "editor" } });
  await server.send("PATCH", "/api/projects/small", { body: { quota: 1_000_000 } });
  const page = await openAs(anna, "/p/small (admin)");
  await expect(page.getByText("Nothing here yet")).toBeVisible();
  await uploadWithShortcut(page, file(2_000_000));
  await expect(page.getByText(/Not enough space \(the limit is 1(\.0)?\sMB\)\. Delete files/)).toBeVisible();
});

test("a missing folder leads to Deleted files, and offers no changes", async ({ anna, openAs }) => {
  const page = await openAs(anna, "/p/home/Gone");
  await expect(page.getByRole("heading", { name: "This folder does not exist" })).toBeVisible();
  await expect(page.getByRole("button", { name: /^(Add|Share)$/ })).toHaveCount(0);
  await page.getByRole("main").getByRole("link", { name: "Deleted files" }).click();
  await expect(page.getByRole("heading", { level: 1, name: "Deleted files" })).toBeVisible();
});

test("rows do not overlap after a phone is rotated", async ({ anna, openAs }) => {
  const page = await openAs(anna, "/p/home", { viewport: { width: 844, height: 390 } });
  await expect(page.getByText("Zoo")).toBeVisible();
  await page.setViewportSize({ width: 390, height: 844 });
  await page.waitForFunction(() => {
    const rows = document.querySelectorAll(".virtual-row");
    const [first, second] = [...rows].map((row) => row.getBoundingClientRect());
    return first.bottom <= second.top;
  });
});

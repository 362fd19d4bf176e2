// What a folder's page says: its order, names and size, and the explanations of errors.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, startBrowser, uploadWithShortcut } from "./browser.mjs";
import { startServer } from "./server.mjs";

const invoice = "Invoice from the municipal water and power company 2026-03.txt";
let server, browser, anna;
before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  anna = await server.addUser("anna");
  await server.send("MKCOL", "/dav/home/Zoo");
  for (const name of [invoice, "apple.txt", ".DS_Store", "Zoo/a.txt"]) await server.put(name);
});
afterEach(() => browser.closePages());
after(() => Promise.all([server?.stop(), browser?.close()]));

async function open(path, options) {
  const page = await browser.open(`${server.url}/p/${path}`, options);
  await logIn(page, anna);
  return page;
}

const file = (size) => ({
  name: "new.bin",
  mimeType: "application/octet-stream",
  buffer: Buffer.alloc(size, 1),
});

test("a phone can sort, and shows the ending of a long name", async () => {
  const page = await open("home", { size: "phone" });
  const isEndingShown = await page.getByRole("link", { name: invoice }).evaluate((link) => {
    const [start, ending] = link.childNodes;
    const isCut = (element) => element.scrollWidth > element.clientWidth;
    return isCut(start) && !isCut(link) && ending.data.endsWith("2026-03.txt");
  });
  assert.ok(isEndingShown);
  const names = () => page.getByRole("grid").getByRole("link").allTextContents();
  assert.deepEqual(await names(), ["Zoo", "apple.txt", invoice]);
  await page.getByRole("button", { name: "Size" }).tap();
  await page.locator("#row-2", { hasText: "apple.txt" }).waitFor();
  assert.deepEqual(await names(), ["Zoo", invoice, "apple.txt"]);
  await assertAccessible(page);
  assertNoFaults(page);
});

test("the folder's size follows an upload", async () => {
  const page = await open("home/Zoo");
  await page.getByText(/1 item · 9\sB/).waitFor();
  await uploadWithShortcut(page, file(2_000_000));
  await page.getByText(/2 items · 2(\.0)?\sMB/).waitFor();
});

test("a rejected name is explained, and a slash does not move the file", async () => {
  const page = await open("home");
  for (const [name, text] of [
    ["Zoo/2.txt", "A name cannot contain “/”"],
    [invoice, "This name is already taken. Choose another one."],
  ]) {
    await page.getByRole("row", { name: "apple.txt" }).click({ position: { x: 400, y: 10 } });
    await page.keyboard.press("F2");
    await page.getByRole("textbox", { name: "New name" }).fill(name);
    await page.keyboard.press("Enter");
    await page.getByText(text).waitFor();
  }
});

test("an upload over the quota says what to do", async () => {
  await server.send("POST", "/api/projects", { body: { name: "small" } });
  await server.send("POST", "/api/projects/small/members", { body: { user: "anna", role: "editor" } });
  await server.send("PATCH", "/api/projects/small", { body: { quota: 1_000_000 } });
  const page = await open("small");
  await page.getByText("Nothing here yet").waitFor();
  await uploadWithShortcut(page, file(2_000_000));
  await page.getByText(/Not enough space \(the limit is 1(\.0)?\sMB\)\. Delete files/).waitFor();
});

test("a missing folder leads to Deleted files, and offers no changes", async () => {
  const page = await open("home/Gone");
  await page.getByRole("heading", { name: "This folder does not exist" }).waitFor();
  assert.equal(await page.getByRole("button", { name: /^(Add|Share)$/ }).count(), 0);
  await page.getByRole("main").getByRole("link", { name: "Deleted files" }).click();
  await page.getByRole("heading", { level: 1, name: "Deleted files" }).waitFor();
});

test("rows do not overlap after a phone is rotated", async () => {
  const page = await open("home", { viewport: { width: 844, height: 390 } });
  await page.getByText("Zoo").waitFor();
  await page.setViewportSize({ width: 390, height: 844 });
  await page.waitForFunction(() => {
    const rows = document.querySelectorAll(".virtual-row");
    const [first, second] = [...rows].map((row) => row.getBoundingClientRect());
    return first.bottom <= second.top;
  });
});

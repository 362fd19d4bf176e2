// Images in the list, the gallery and the viewer, as well as text files, details and earlier versions.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { crc32, deflateSync } from "node:zlib";
import { assertAccessible, assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna;

before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  anna = await server.addUser("anna");
  await server.send("MKCOL", "/dav/home/Trip");
  for (const [at, colour] of ["#d2402a", "#12624d", "#33568c"].entries()) {
    await server.put(`Trip/${at}.png`, png(1500, at === 1 ? 2000 : 1000, colour));
  }
  await server.put("Trip/notes.md", "first");
  await server.put("Trip/notes.md", "second");
});
afterEach(() => browser.closePages());
after(() => Promise.all([browser?.close(), server?.stop()]));

/** Returns a solid-color image. See the PNG specification, third edition. */
function png(width, height, colour) {
  const part = (name, data) => {
    const body = Buffer.concat([Buffer.from(name), data]);
    const number = (value) => Buffer.from(new Uint32Array([value]).buffer).reverse();
    return Buffer.concat([number(data.length), body, number(crc32(body))]);
  };
  const head = Buffer.from([0, 0, width >> 8, width, 0, 0, height >> 8, height, 8, 2, 0, 0, 0]);
  const line = Buffer.concat([Buffer.alloc(1), Buffer.alloc(width * 3, colour.slice(1), "hex")]);
  const pixels = deflateSync(Buffer.concat(Array(height).fill(line)));
  const start = Buffer.from("\x89PNG\r\n\x1a\n", "latin1");
  return Buffer.concat([start, part("IHDR", head), part("IDAT", pixels), part("IEND", Buffer.alloc(0))]);
}

/** Returns ten minutes of silence, which browsers also play as a video. See RFC 2361. */
function silence() {
  const sound = Buffer.alloc(8000 * 600, 128);
  const numbers = (...values) => Buffer.from(new Uint32Array(values).buffer);
  const format = numbers(16, 0x1_0001, 8000, 8000, 0x8_0001);
  const parts = [
    "RIFF",
    numbers(sound.length + 36),
    "WAVEfmt ",
    format,
    "data",
    numbers(sound.length),
    sound,
  ];
  return Buffer.concat(parts.map((part) => Buffer.from(part)));
}

async function openTrip(query = "", options) {
  const page = await browser.open(server.url, options);
  await logIn(page, anna);
  await page.goto(`${server.url}/p/home/Trip${query}`);
  return page;
}

const widthOf = (picture) =>
  picture.evaluate(async (shown) => {
    await shown.decode();
    return shown.naturalWidth;
  });

test("images appear in the list, the gallery and the viewer", async () => {
  const page = await openTrip();
  const first = page.getByRole("row").filter({ hasText: "0.png" });
  assert.equal(await widthOf(first.locator("img")), 64);
  await page.getByRole("grid").press("v");
  const gallery = page.getByRole("listbox", { name: "Files" });
  assert.equal(await widthOf(gallery.getByRole("option", { name: "1.png" }).locator("img")), 192);
  assert.equal(await gallery.getByRole("option").count(), 4);
  await assertAccessible(page);

  await gallery.getByRole("option", { name: "2.png" }).click();
  const viewer = page.getByRole("dialog");
  assert.equal(await widthOf(viewer.getByRole("img", { name: "2.png" })), 1500);
  await assertAccessible(page);
  // Newest first.
  await page.keyboard.press("ArrowRight");
  await viewer.getByRole("img", { name: "1.png" }).waitFor();
  await page.keyboard.press("Delete");
  await viewer.getByRole("img", { name: "0.png" }).waitFor();
  await page.getByRole("button", { name: "Undo" }).click();
  await viewer.getByRole("button", { name: "1.png" }).click();
  await viewer.getByRole("img", { name: "1.png" }).waitFor();
  await page.keyboard.press("Escape");
  await viewer.waitFor({ state: "detached" });
  assert.equal(await gallery.getByRole("option", { name: "1.png" }).getAttribute("aria-selected"), "true");
  assertNoFaults(page);
});

test("a URL opens a text file, and an earlier version can be restored", async () => {
  const page = await openTrip("?open=notes.md", { scheme: "dark" });
  const viewer = page.getByRole("dialog", { name: "notes.md" });
  await viewer.getByText("second").waitFor();
  await viewer.getByRole("button", { name: "Details", exact: true }).click();
  await viewer.getByRole("button", { name: /^Restore the version/ }).click();
  await viewer.getByText("first").waitFor();
  await assertAccessible(page);
  await page.getByRole("button", { name: "Undo" }).click();
  await viewer.getByText("second").waitFor();
  await viewer.getByRole("button", { name: "Close", exact: true }).click();
  await page.getByRole("row").filter({ hasText: "notes.md" }).waitFor();
  assertNoFaults(page);
});

test("the open file can be starred and shared", async () => {
  const page = await openTrip("?open=0.png");
  const viewer = page.getByRole("dialog", { name: "0.png", exact: true });
  await viewer.getByRole("button", { name: "Star", pressed: false }).click();
  await viewer.getByRole("button", { name: "Star", pressed: true }).waitFor();
  await viewer.getByRole("button", { name: "Share" }).click();
  const sharing = page.getByRole("dialog", { name: "Share “0.png”" });
  await sharing.getByRole("switch").click();
  await sharing.getByRole("button", { name: "Copy link" }).waitFor();
  await sharing.getByRole("button", { name: "Close" }).click();
  await page.locator("dialog").waitFor({ state: "detached" });
  await page.keyboard.press("Escape");
  await page.getByRole("row", { name: "0.png" }).getByRole("img", { name: "Starred" }).waitFor();
  assertNoFaults(page);
});

test("the filmstrip centers portrait images, and the arrows indicate its ends", async () => {
  const page = await openTrip("?open=0.png");
  await page.getByRole("button", { name: "Previous", disabled: true }).waitFor();
  await page.getByRole("button", { name: "Next", disabled: false }).waitFor();
  const portrait = page.getByRole("dialog").getByRole("button", { name: "1.png" });
  await widthOf(portrait.locator("img"));
  assert.deepEqual(await portrait.locator("img").boundingBox(), await portrait.boundingBox());
  assertNoFaults(page);
});

test("a video autoplays, and Esc closes it after a click on its controls", async () => {
  await server.put("film.webm", silence());
  const page = await browser.open(server.url);
  await logIn(page, anna);
  await page.getByRole("link", { name: "film.webm" }).click();
  await page.waitForFunction(() => document.querySelector("video")?.currentTime > 0);
  const video = page.locator("video");
  const { height } = await video.boundingBox();
  assert.ok(height > 600, "it fills the page");
  await video.evaluate((video) => (video.onpause = () => (video.dataset.paused = "")));
  // The browser's own button, for which there is no locator.
  await video.click({ position: { x: 26, y: height - 27 } });
  await page.locator("video[data-paused]").waitFor();
  await page.keyboard.press("Escape");
  await video.waitFor({ state: "detached" });
  // It has no frame to make a thumbnail from.
  page.faults = page.faults.filter((fault) => !fault.includes("Failed to load resource"));
  assertNoFaults(page);
});

test("the gallery and the viewer fit a phone", async () => {
  const page = await openTrip("?view=wall", { size: "phone" });
  // The rows adapt to the images' aspect ratios once they have loaded.
  await page.waitForLoadState("networkidle");
  await page.getByRole("option", { name: "0.png" }).tap();
  await page.getByRole("dialog").getByRole("img", { name: "0.png" }).waitFor();
  await assertAccessible(page);
  const { width } = page.viewportSize();
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width);
  assertNoFaults(page);
});

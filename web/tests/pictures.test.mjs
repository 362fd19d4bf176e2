// Images in the list, the gallery and the viewer, as well as text files, details and earlier versions.

import { readFileSync } from "node:fs";
import { crc32, deflateSync } from "node:zlib";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { test as base } from "./fixtures.mjs";

const test = base.extend({
  openTrip: ({ server, anna, openAs }, use) =>
    use(async (query = "", options) => {
      const page = await openAs(anna, "/", options);
      await page.goto(`${server.url}/p/home/Trip${query}`);
      return page;
    }),
});

test.beforeEach(async ({ server }) => {
  await server.send("MKCOL", "/dav/home/Trip");
  for (const [at, colour] of ["#d2402a", "#12624d", "#33568c"].entries()) {
    await server.put(`Trip/${at}.png`, png(1500, at === 1 ? 2000 : 1000, colour));
  }
  await server.put("Trip/notes.md", "first");
  await server.put("Trip/notes.md", "second");
});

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

test("a browser that is logged out from elsewhere drops its thumbnails", async ({
  server,
  anna,
  openTrip,
}) => {
  const page = await openTrip();
  const image = page.getByRole("row").filter({ hasText: "0.png" }).locator("img");
  await expect(image).toHaveJSProperty("naturalWidth", 64);
  const url = await image.getAttribute("src");
  const isCached = () =>
    page.evaluate(
      (url) =>
        fetch(url, { cache: "only-if-cached", mode: "same-origin" }).then(
          ({ ok }) => ok,
          () => false,
        ),
      url,
    );
  expect(await isCached()).toBe(true);

  await server.send("DELETE", "/api/auth/sessions", { by: anna });
  await expect(page.getByRole("heading", { level: 1, name: "Log in" })).toBeVisible();
  await expect.poll(isCached).toBe(false);
});

test("images appear in the list, the gallery and the viewer", async ({ openTrip }) => {
  const page = await openTrip();
  const first = page.getByRole("row").filter({ hasText: "0.png" });
  await expect(first.locator("img")).toHaveJSProperty("naturalWidth", 64);
  await page.getByRole("grid").press("v");
  const gallery = page.getByRole("listbox", { name: "Files" });
  await expect(gallery.getByRole("option", { name: "1.png" }).locator("img")).toHaveJSProperty(
    "naturalWidth",
    192,
  );
  await expect(gallery.getByRole("option")).toHaveCount(4);
  await expectAccessible(page);

  await gallery.getByRole("option", { name: "2.png" }).click();
  const viewer = page.getByRole("dialog");
  await expect(viewer.getByRole("img", { name: "2.png" })).toHaveJSProperty("naturalWidth", 1500);
  await expectAccessible(page);
  // Newest first.
  await page.keyboard.press("ArrowRight");
  await expect(viewer.getByRole("img", { name: "1.png" })).toBeVisible();
  await page.keyboard.press("Delete");
  await expect(viewer.getByRole("img", { name: "0.png" })).toBeVisible();
  await page.getByRole("button", { name: "Undo" }).click();
  await viewer.getByRole("button", { name: "1.png" }).click();
  await expect(viewer.getByRole("img", { name: "1.png" })).toBeVisible();
  await page.keyboard.press("Escape");
  await expect(viewer).toHaveCount(0);
  await expect(gallery.getByRole("option", { name: "1.png" })).toHaveAttribute("aria-selected", "true");
  expectNoFaults(page);
});

test("an earlier version can be opened and downloaded before it is restored", async ({
  server,
  openTrip,
}) => {
  // The image's first version is older than its current name.
  await server.change([{ op: "rename", path: "Trip/1.png", to: "Trip/tall.png" }]);
  await server.put("Trip/tall.png", png(600, 300, "#ffffff"));
  const page = await openTrip("?open=notes.md");
  const openVersion = () => page.getByRole("button", { name: /^Open the version/ });
  const version = page.getByRole("dialog", { name: /^Version from/ });
  await page.getByRole("dialog").getByRole("button", { name: "Details", exact: true }).click();
  await openVersion().press("Enter");
  await expect(version.getByText("first")).toBeVisible();
  await expectAccessible(page);

  const download = page.waitForEvent("download");
  await version.getByRole("link", { name: "Download" }).click();
  expect(readFileSync(await (await download).path(), "utf8")).toBe("first");
  await page.keyboard.press("Escape");
  await expect(openVersion()).toBeFocused();
  expect(await server.text("Trip/notes.md")).toBe("second");

  await openVersion().click();
  await version.getByRole("button", { name: "Restore" }).click();
  await expect.poll(() => server.text("Trip/notes.md")).toBe("first");
  await expect(openVersion()).toHaveCount(2);

  await page.getByRole("button", { name: "tall.png", exact: true }).click();
  await expect(openVersion()).toHaveCount(1);
  await openVersion().click();
  await expect(version.getByRole("img", { name: "tall.png" })).toHaveJSProperty("naturalHeight", 2000);
  expectNoFaults(page);
});

test("a URL opens a text file, and an earlier version can be restored", async ({ openTrip }) => {
  const page = await openTrip("?open=notes.md", { scheme: "dark" });
  const viewer = page.getByRole("dialog", { name: "notes.md" });
  await expect(viewer.getByText("second")).toBeVisible();
  await viewer.getByRole("button", { name: "Details", exact: true }).click();
  await viewer.getByRole("button", { name: /^Restore the version/ }).click();
  await expect(viewer.getByText("first")).toBeVisible();
  await page.getByRole("button", { name: "Undo" }).click();
  await expect(viewer.getByText("second")).toBeVisible();
  await expectAccessible(page);
  await viewer.getByRole("button", { name: "Close", exact: true }).click();
  await expect(page.getByRole("row").filter({ hasText: "notes.md" })).toBeVisible();
  expectNoFaults(page);
});

test("the open file can be starred and shared", async ({ openTrip }) => {
  const page = await openTrip("?open=0.png");
  const viewer = page.getByRole("dialog", { name: "0.png", exact: true });
  await viewer.getByRole("button", { name: "Star", pressed: false }).click();
  await expect(viewer.getByRole("button", { name: "Star", pressed: true })).toBeVisible();
  await viewer.getByRole("button", { name: "Share" }).click();
  const sharing = page.getByRole("dialog", { name: "Share “0.png”" });
  await sharing.getByRole("switch").click();
  await expect(sharing.getByRole("button", { name: "Copy link" })).toBeVisible();
  await sharing.getByRole("button", { name: "Close" }).click();
  await expect(page.locator("dialog")).toHaveCount(0);
  await page.keyboard.press("Escape");
  await expect(page.getByRole("row", { name: "0.png" }).getByRole("img", { name: "Starred" })).toBeVisible();
  expectNoFaults(page);
});

test("the filmstrip centers portrait images, and the arrows indicate its ends", async ({ openTrip }) => {
  const page = await openTrip("?open=0.png");
  await expect(page.getByRole("button", { name: "Previous", disabled: true })).toBeVisible();
  await expect(page.getByRole("button", { name: "Next", disabled: false })).toBeVisible();
  const portrait = page.getByRole("dialog").getByRole("button", { name: "1.png" });
  await expect(portrait.locator("img")).not.toHaveJSProperty("naturalWidth", 0);
  await expect(async () => {
    expect(await portrait.locator("img").boundingBox()).toEqual(await portrait.boundingBox());
  }).toPass();
  expectNoFaults(page);
});

test("a video autoplays, and Esc closes it after a click on its controls", async ({
  server,
  anna,
  openAs,
}) => {
  await server.put("film.webm", silence());
  const page = await openAs(anna);
  await page.getByRole("link", { name: "film.webm" }).click();
  await page.waitForFunction(() => document.querySelector("video")?.currentTime > 0);
  const video = page.locator("video");
  await expect.poll(async () => (await video.boundingBox()).height, "it fills the page").toBeGreaterThan(600);
  const { height } = await video.boundingBox();
  await video.evaluate((video) => (video.onpause = () => (video.dataset.paused = "")));
  // The browser's own button, for which there is no locator.
  await video.click({ position: { x: 26, y: height - 27 } });
  await expect(page.locator("video[data-paused]")).toBeVisible();
  await page.keyboard.press("Escape");
  await expect(video).toHaveCount(0);
  // It has no frame to make a thumbnail from.
  expectNoFaults(page, { except: /Failed to load resource/ });
});

test("the gallery and the viewer fit a phone", async ({ openTrip }) => {
  const page = await openTrip("?view=wall", { size: "phone" });
  // The rows adapt to the images' aspect ratios once they have loaded.
  for (const name of ["0.png", "1.png", "2.png"])
    await expect(page.getByRole("option", { name }).locator("img")).not.toHaveJSProperty("naturalWidth", 0);
  await page.getByRole("option", { name: "0.png" }).tap();
  await expect(page.getByRole("dialog").getByRole("img", { name: "0.png" })).toBeVisible();
  await expectAccessible(page);
  const { width } = page.viewportSize();
  await expect.poll(() => page.evaluate(() => document.documentElement.scrollWidth)).toBe(width);
  expectNoFaults(page);
});

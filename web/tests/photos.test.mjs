// Photos by date taken: the gallery of a folder, the Photos page, and videos that the browser cannot play.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, afterEach, before, test } from "node:test";
import { assertAccessible, assertNoFaults, closeWithEscape, logIn, startBrowser } from "./browser.mjs";
import { chooseFirstPassword } from "./household.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna;

const ffmpeg = (options) =>
  execFileSync("ffmpeg", `-v error -f lavfi -i testsrc2=s=320x240:d=1 ${options} -`.split(" "));
const jpeg = ffmpeg("-frames:v 1 -f mjpeg");

/** Returns a photo from a `G6` camera, taken on 11 July. See Exif 2.32, § 4.6. */
function photo(year) {
  const first = "0002 0110 0002 00000003 47360000 8769 0004 00000001 00000026 00000000";
  const second = "0001 9003 0002 00000014 00000038 00000000";
  const header = `ffd8 ffe1 0054 457869660000 4d4d002a 00000008 ${first} ${second}`.replaceAll(" ", "");
  return Buffer.concat([
    Buffer.from(header, "hex"),
    Buffer.from(`${year}:07:11 12:00:00\0`),
    jpeg.subarray(2),
  ]);
}

before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  await chooseFirstPassword(server);
  anna = await server.addUser("anna");
  for (const folder of ["Trip", "Trip/Best", "Many"]) await server.send("MKCOL", `/dav/home/${folder}`);
  for (const [name, year] of Object.entries({ a: 2019, b: 2016, c: 2020, d: 2017, "Best/a": 2018 })) {
    await server.put(`Trip/${name}.jpg`, photo(year));
  }
});
afterEach(() => browser.closePages());
after(() => Promise.all([browser?.close(), server?.stop()]));

async function open(path, options) {
  const page = await browser.open(server.url + path, options);
  await logIn(page, anna);
  return page;
}

const tile = (page, name) => page.getByRole("option", { name, exact: true });

test("a folder of photos opens as a gallery by date taken, until the user chooses the list", async () => {
  const page = await open("/p/home/Trip", { size: "phone" });
  await page.getByText("11 July 2020").waitFor();
  assert.deepEqual(await page.getByRole("option").allTextContents(), [
    "Best",
    "c.jpg",
    "a.jpg",
    "d.jpg",
    "b.jpg",
  ]);
  await tile(page, "Best").locator("img").waitFor();
  await assertAccessible(page);
  await page.getByRole("button", { name: "Gallery", pressed: true }).tap();
  await page.goto(`${server.url}/p/home/Trip`);
  await page.getByRole("link", { name: "Best" }).tap();
  await page.getByRole("heading", { name: "Best" }).waitFor();
  await page.getByRole("button", { name: "Gallery", pressed: false }).tap();
  await page.goto(`${server.url}/p/home/Trip/Best`);
  await tile(page, "a.jpg").waitFor();
  assertNoFaults(page);
});

test("the Photos page steps through folders, and shows each photo's details", async () => {
  const page = await open("/p/home", { size: "phone" });
  await page.getByRole("navigation", { name: "Sections" }).getByRole("link", { name: "Photos" }).tap();
  await tile(page, "a.jpg").first().tap();
  await page.getByRole("button", { name: "Details", exact: true }).tap();
  const details = page.getByRole("complementary");
  for (const text of [/2019, 12:00/, "320 × 240", "G6"]) await details.getByText(text).waitFor();
  // The next photo has the same name.
  await page.keyboard.press("ArrowRight");
  await details.getByText(/2018, 12:00/).waitFor();
  await page.reload();
  await page.getByRole("dialog").getByRole("img", { name: "a.jpg" }).waitFor();
  await closeWithEscape(page);
  assertNoFaults(page);
});

test("a row shows an icon until its thumbnail arrives", async () => {
  const page = await open("/p/home", { hasWorker: false });
  let release;
  const released = new Promise((resolve) => (release = resolve));
  await page.route(/thumb=/, (route) => released.then(() => route.continue()));
  await page.goto(`${server.url}/p/home/Trip/Best`, { waitUntil: "commit" });
  await page.locator(".file-icon .kind-image").waitFor();
  release();
  await page.locator(".file-icon img").waitFor();
  assert.equal(await page.locator(".file-icon .kind-image").count(), 0);
});

test("a photo can be renamed in the gallery", async () => {
  const page = await open("/p/home/Trip");
  await tile(page, "d.jpg").click({ modifiers: ["Control"] });
  await page.keyboard.press("F2");
  await page.getByRole("textbox").click();
  await page.getByRole("textbox").fill("e.jpg");
  await page.keyboard.press("Enter");
  await tile(page, "e.jpg").waitFor();
  assertNoFaults(page);
});

test("a video that the browser cannot play offers a download", async () => {
  await server.put("a.avi", ffmpeg("-f avi"));
  // The browser can play the sound of this one.
  await server.put("a.mp4", ffmpeg("-f lavfi -i sine=d=1 -c:v mpeg4 -movflags empty_moov -f mp4"));
  const page = await open("/p/home");
  for (const name of ["a.avi", "a.mp4"]) {
    await page.getByRole("link", { name }).click();
    await page.getByText("This browser cannot play this video").waitFor();
    await page.getByRole("link", { name: "Download" }).waitFor();
    await closeWithEscape(page);
  }
});

test("a video plays even if the browser reports its size late", async () => {
  await server.put("late.webm", ffmpeg("-c:v libvpx -f webm"));
  const page = await open("/p/home");
  // WebKit does this on a busy machine.
  await page.evaluate(() => {
    Object.defineProperty(HTMLVideoElement.prototype, "videoWidth", { value: 0, writable: true });
  });
  await page.getByRole("link", { name: "late.webm" }).click();
  const notice = page.getByText("This browser cannot play this video");
  await notice.waitFor();
  await page.locator("video").evaluate((video) => {
    video.videoWidth = 320;
    video.dispatchEvent(new Event("resize"));
  });
  await notice.waitFor({ state: "detached" });
  await page.locator("video").waitFor();
  await page.waitForFunction(() => document.querySelector("video").ended);
});

test("the Photos page loads older photos on scrolling", async () => {
  const deltas = Array.from({ length: 520 }, (_, index) => ({
    op: "add",
    path: `Many/${index}.jpg`,
    content: "AAAA",
  }));
  await server.change(deltas);
  const page = await open("/photos");
  await page.waitForFunction(() => {
    document.querySelector(".gallery")?.scrollBy(0, 1e6);
    return document.querySelector("[aria-label='b.jpg']");
  });
});

test("the Health page names a missing decoder", async () => {
  const page = await browser.open(server.url, { hasWorker: false });
  await logIn(page, server.admin);
  await page.route("**/api/server/status", async (route) => {
    const status = await (await route.fetch()).json();
    await route.fulfill({ json: { ...status, missing_decoders: ["heif-thumbnailer"] } });
  });
  await page.goto(`${server.url}/server/health`);
  await page.getByText("iPhone photos (HEIC) have no thumbnails").waitFor();
  await page.getByText("sudo apt install heif-thumbnailer").waitFor();
});

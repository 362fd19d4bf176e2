// Photos by date taken: the gallery of a folder, the Photos page, and videos that the browser cannot play.

import { execFileSync } from "node:child_process";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { closeWithEscape, holdRequests } from "./browser.mjs";
import { test } from "./fixtures.mjs";
import { button } from "./locators.mjs";
import { requirePrograms } from "./prerequisites.mjs";

const ffmpeg = (options) =>
  execFileSync("ffmpeg", `-v error -f lavfi -i testsrc2=s=320x240:d=1 ${options} -`.split(" "));

/** Marks a JPEG as taken with a `G6` camera on 11 July. See Exif 2.32, § 4.6. */
function photo(jpeg, year) {
  const first = "0002 0110 0002 00000003 47360000 8769 0004 00000001 00000026 00000000";
  const second = "0001 9003 0002 00000014 00000038 00000000";
  const header = `ffd8 ffe1 0054 457869660000 4d4d002a 00000008 ${first} ${second}`.replaceAll(" ", "");
  return Buffer.concat([
    Buffer.from(header, "hex"),
    Buffer.from(`${year}:07:11 12:00:00\0`),
    jpeg.subarray(2),
  ]);
}

test.beforeEach(async ({ server }) => {
  requirePrograms("ffmpeg");
  const jpeg = ffmpeg("-frames:v 1 -f mjpeg");
  for (const folder of ["Trip", "Trip/Best", "Many"]) await server.send("MKCOL", `/dav/home/${folder}`);
  for (const [name, year] of Object.entries({ a: 2019, b: 2016, c: 2020, d: 2017, "Best/a": 2018 })) {
    await server.put(`Trip/${name}.jpg`, photo(jpeg, year));
  }
});

const tile = (page, name) => page.getByRole("option", { name, exact: true });

/** Lists a folder in the user's private project. */
async function namesIn(server, user, path) {
  const { items } = await server.json(`/api/projects/private/entries?path=${path}`, user);
  return items.map(({ name }) => name);
}

test("the gallery writes dates as the browser's region does", async ({ anna, openAs }) => {
  const page = await openAs(anna, "/p/home/Trip", { size: "phone", locale: "en-US" });
  await expect(page.getByText("Jul 11, 2020")).toBeVisible();
});

test("a folder of photos opens as a gallery by date taken, until the user chooses the list @gate", async ({
  server,
  anna,
  openAs,
}) => {
  const page = await openAs(anna, "/p/home/Trip", { size: "phone" });
  await expect(page.getByText("11 Jul 2020")).toBeVisible();
  await expect(page.getByRole("option")).toHaveText(["Best", "c.jpg", "a.jpg", "d.jpg", "b.jpg"]);
  await expect(tile(page, "Best").locator("img")).toBeVisible();
  await expectAccessible(page);
  await page.getByRole("button", { name: "Gallery", pressed: true }).tap();
  await page.goto(`${server.url}/p/home/Trip`);
  await page.getByRole("link", { name: "Best" }).tap();
  await expect(page.getByRole("heading", { name: "Best" })).toBeVisible();
  await page.getByRole("button", { name: "Gallery", pressed: false }).tap();
  await page.goto(`${server.url}/p/home/Trip/Best`);
  await expect(tile(page, "a.jpg")).toBeVisible();
  expectNoFaults(page);
});

test("the Photos page steps through folders, and shows each photo's details", async ({ anna, openAs }) => {
  const page = await openAs(anna, "/p/home", { size: "phone" });
  await page.getByRole("navigation", { name: "Sections" }).getByRole("link", { name: "Photos" }).tap();
  await tile(page, "a.jpg").first().tap();
  await page.getByRole("button", { name: "Details", exact: true }).tap();
  const details = page.getByRole("complementary");
  for (const text of [/2019, 12:00/, "320 × 240", "G6"]) await expect(details.getByText(text)).toBeVisible();
  // The next photo has the same name.
  await page.keyboard.press("ArrowRight");
  await expect(details.getByText(/2018, 12:00/)).toBeVisible();
  await page.reload();
  await expect(page.getByRole("dialog").getByRole("img", { name: "a.jpg" })).toBeVisible();
  await closeWithEscape(page);
  expectNoFaults(page);
});

for (const size of ["desktop", "phone"]) {
  test(`on a ${size}, added photos stay private unless the user chooses a folder`, async ({
    server,
    anna,
    openAs,
  }) => {
    const page = await openAs(anna, "/photos", { size });
    async function addPhoto(name) {
      const chooser = page.waitForEvent("filechooser");
      if (size === "phone") await button(page, "Add").tap();
      await page.getByRole(size === "phone" ? "menuitem" : "button", { name: "Add photos" }).click();
      const buffer = ffmpeg("-frames:v 1 -f mjpeg");
      await (await chooser).setFiles({ name, mimeType: "image/jpeg", buffer });
      await expect(tile(page, name)).toBeVisible();
    }

    await expect(page.getByText("New photos go to private › Photos")).toBeVisible();
    await addPhoto("mine.jpg");
    expect(await namesIn(server, anna, "Photos")).toEqual(["mine.jpg"]);
    await expectAccessible(page);

    await button(page, "Change folder").click();
    const picker = page.getByRole("dialog");
    await picker.getByRole("button", { name: "Up" }).click();
    await button(picker, "home").click();
    await button(picker, "Use this folder").click();
    await expect(page.getByText("New photos go to home")).toBeVisible();
    await addPhoto("ours.jpg");
    expect(await server.bytes("ours.jpg")).toBeDefined();
    expectNoFaults(page);
  });
}

/** Opens the dialog that shares all photos. */
async function shareAll(page, count) {
  await tile(page, "c.jpg").waitFor();
  await page.keyboard.press("Control+a");
  await expect(page.getByRole("toolbar", { name: `${count} selected` })).toBeVisible();
  await page.keyboard.press("s");
  await page.getByLabel("Folder name").fill("Summer");
}

test("one link shares photos with equal names from several projects", async ({
  server,
  anna,
  open,
  openAs,
}) => {
  await server.send("PUT", "/dav/private/a.jpg", { by: anna, body: await server.bytes("Trip/b.jpg") });
  const page = await openAs(anna, "/photos");
  await expect(page.getByRole("option")).toHaveCount(6);
  await shareAll(page, 6);
  await expectAccessible(page);
  await page.keyboard.press("Enter");

  await expect(page.getByText("The copies are in private › Shared photos › Summer.")).toBeVisible();
  await expect(page.getByRole("switch", { name: "Anyone with the link" })).toBeChecked();
  expect(await namesIn(server, anna, "Shared photos")).toEqual(["Summer", ".nomedia"]);
  const { items } = await server.json("/api/shares", anna);
  expect(items.map(({ path }) => path)).toEqual(["Shared photos/Summer"]);

  const guest = await open(items[0].link);
  for (const name of ["a", "a (2)", "a (3)", "b", "c", "d"])
    await expect(tile(guest, `${name}.jpg`)).toBeVisible();
  expectNoFaults(page);
});

test("a shared photo shows its link, and leaves it when it is deleted", async ({
  server,
  anna,
  open,
  openAs,
}) => {
  const page = await openAs(anna, "/photos");
  await expect(page.getByRole("option")).toHaveCount(5);
  await shareAll(page, 5);
  await button(page, "Add link").click();
  await expect(page.getByRole("switch", { name: "Anyone with the link" })).toBeChecked();

  await page.goto(`${server.url}/p/home/Trip`);
  await expect(page.getByRole("link", { name: "2 members · 1 link" })).toBeVisible();
  await tile(page, "d.jpg").click({ modifiers: ["Control"] });
  await page.keyboard.press("s");
  await expect(page.getByText("Off, but other links still work.")).toBeVisible();
  await expect(page.getByText("Shows shared copies of photos")).toBeVisible();
  await closeWithEscape(page);
  await button(page, "Gallery").click();
  await expect(page.getByRole("row", { name: "d.jpg" }).getByRole("img", { name: "Link" })).toBeVisible();

  await server.send("DELETE", "/dav/home/Trip/d.jpg");
  await page.getByRole("link", { name: "Links I shared" }).click();
  await expect(page.getByText("1 photo is no longer shown")).toBeVisible();
  const guest = await open((await server.json("/api/shares", anna)).items[0].link);
  await expect(tile(guest, "c.jpg")).toBeVisible();
  await expect(tile(guest, "d.jpg")).toHaveCount(0);

  // The link is in Anna's private project, but an owner of the originals can end it.
  const owner = await openAs(server.admin, "/projects/home");
  await owner.getByRole("button", { name: /^Remove: Trip/ }).click();
  await button(owner.getByRole("dialog"), "Remove").click();
  await expect(owner.getByText("Nothing in this project is shared with a link.")).toBeVisible();
  await expect(page.getByText("This link has ended.")).toBeVisible();
});

test("sharing photos leaves nothing behind if it fails or is canceled", async ({ server, anna, openAs }) => {
  const page = await openAs(anna, "/photos", { hasWorker: false });
  async function expectNothingLeft() {
    await expect.poll(() => namesIn(server, anna, "")).toEqual([]);
    await expect
      .poll(async () => (await server.json("/api/projects/private/trash?recursive", anna)).items)
      .toEqual([]);
  }

  // A link to the whole private project would also open the copies.
  const added = await server.send("POST", "/api/projects/private/shares", { by: anna, body: { path: "" } });
  await shareAll(page, 5);
  await button(page, "Add link").click();
  await expect(page.getByRole("alert")).toContainText("Another link opens");
  await expectNothingLeft();
  await server.send("DELETE", `/api/projects/private/shares/${(await added.json()).id}`, { by: anna });

  const release = await holdRequests(page, /\/shares$/);
  const linkRequest = page.waitForRequest(/\/shares$/);
  await button(page, "Add link").click();
  await linkRequest;
  await closeWithEscape(page);
  release();
  await expectNothingLeft();
  expect((await server.json("/api/shares", anna)).items).toEqual([]);
});

test("a row shows an icon until its thumbnail arrives", async ({ server, anna, openAs }) => {
  const page = await openAs(anna, "/p/home", { hasWorker: false });
  const release = await holdRequests(page, /thumb=/);
  await page.goto(`${server.url}/p/home/Trip/Best`, { waitUntil: "commit" });
  await expect(page.locator(".file-icon .kind-image")).toBeVisible();
  release();
  await expect(page.locator(".file-icon img")).toBeVisible();
  await expect(page.locator(".file-icon .kind-image")).toHaveCount(0);
});

test("a photo can be renamed in the gallery", async ({ anna, openAs }) => {
  const page = await openAs(anna, "/p/home/Trip");
  await tile(page, "d.jpg").click({ modifiers: ["Control"] });
  await page.keyboard.press("F2");
  await page.getByRole("textbox").click();
  await page.getByRole("textbox").fill("e.jpg");
  await page.keyboard.press("Enter");
  await expect(tile(page, "e.jpg")).toBeVisible();
  expectNoFaults(page);
});

test("a video that the browser cannot play offers a download", async ({ server, anna, openAs }) => {
  await server.put("a.avi", ffmpeg("-f avi"));
  // The browser can play the sound of this one.
  await server.put("a.mp4", ffmpeg("-f lavfi -i sine=d=1 -c:v mpeg4 -movflags empty_moov -f mp4"));
  const page = await openAs(anna, "/p/home");
  for (const name of ["a.avi", "a.mp4"]) {
    await page.getByRole("link", { name }).click();
    await expect(page.getByText("This browser cannot play this video")).toBeVisible();
    await expect(page.getByRole("link", { name: "Download" })).toBeVisible();
    await closeWithEscape(page);
  }
});

test("a video plays even if the browser reports its size late", async ({ server, anna, openAs }) => {
  await server.put("late.webm", ffmpeg("-c:v libvpx -f webm"));
  const page = await openAs(anna, "/p/home");
  // WebKit does this on a busy machine.
  await page.evaluate(() => {
    Object.defineProperty(HTMLVideoElement.prototype, "videoWidth", { value: 0, writable: true });
  });
  await page.getByRole("link", { name: "late.webm" }).click();
  const notice = page.getByText("This browser cannot play this video");
  await expect(notice).toBeVisible();
  await page.locator("video").evaluate((video) => {
    video.videoWidth = 320;
    video.dispatchEvent(new Event("resize"));
  });
  await expect(notice).toHaveCount(0);
  await expect(page.locator("video")).toBeVisible();
  await page.waitForFunction(() => document.querySelector("video").ended);
});

test("the Photos page loads older photos on scrolling", async ({ server, anna, openAs }) => {
  const deltas = Array.from({ length: 520 }, (_, index) => ({
    op: "add",
    path: `Many/${index}.jpg`,
    content: "AAAA",
  }));
  await server.change(deltas);
  const page = await openAs(anna, "/photos");
  await page.waitForFunction(() => {
    document.querySelector(".gallery")?.scrollBy(0, 1e6);
    return document.querySelector("[aria-label='b.jpg']");
  });
});

test("the Health page names a missing decoder", async ({ server, openAs }) => {
  const page = await openAs(server.admin, "/", { hasWorker: false });
  await page.route("**/api/server/status", async (route) => {
    const status = await (await route.fetch()).json();
    await route.fulfill({ json: { ...status, missing_decoders: ["heif-thumbnailer"] } });
  });
  await page.goto(`${server.url}/server/health`);
  await expect(page.getByText("iPhone photos (HEIC) have no thumbnails")).toBeVisible();
  await expect(page.getByText("sudo apt install heif-thumbnailer")).toBeVisible();
});

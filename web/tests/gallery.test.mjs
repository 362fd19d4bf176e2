// What browsing a photo library costs in requests and bytes, and how the gallery uses the screen.

import { execFileSync } from "node:child_process";
import { readFileSync, utimesSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { holdRequests, routeFirst } from "./browser.mjs";
import { test } from "./fixtures.mjs";
import { requirePrograms } from "./prerequisites.mjs";
import { binary, isScaledUp } from "./server.mjs";

const LISTINGS = /\/(entries|api\/photos)\?/;
const MONTHS = 100;
const PHOTOS_PER_MONTH = isScaledUp ? 1000 : 40;

const tile = (page, name) => page.getByRole("option", { name, exact: true });
const tileOrRow = (page, name) => tile(page, name).or(page.getByRole("row", { name }));
const openImage = (page, name) => page.getByRole("dialog").getByRole("img", { name });

/** Returns a list that grows by the URL of each request that matches `pattern`. */
function recordRequests(page, pattern) {
  const urls = [];
  page.on("request", (request) => pattern.test(request.url()) && urls.push(request.url()));
  return urls;
}

/** Adds the folder `Library`, in which `MONTH-0.jpg` is the newest file of each month before 2021. */
function addLibrary(server) {
  return server.addFolder("Library", (folder) => {
    for (let month = 0; month < MONTHS; month++) {
      for (let number = 0; number < PHOTOS_PER_MONTH; number++) {
        const file = join(folder, `${month}-${number}.jpg`);
        const time = Date.UTC(2020, 11 - month, 25) / 1000 - (number / PHOTOS_PER_MONTH) * 20 * 86_400;
        writeFileSync(file, "x");
        utimesSync(file, time, time);
      }
    }
  });
}

/** Returns a JPEG with as much detail as a photo of a meadow. */
function detailedPhoto(width, height) {
  requirePrograms("ffmpeg");
  const source = `testsrc2=s=${width / 4}x${height / 4},noise=alls=40,scale=${width}:${height}`;
  const options = `-v error -f lavfi -i ${source} -frames:v 1 -q:v 2 -f mjpeg -`;
  return execFileSync("ffmpeg", options.split(" "), { maxBuffer: Infinity });
}

for (const path of ["/photos", "/p/home/Library"]) {
  test(`in ${path}, a jump to a month and a new file take one request each`, async ({
    server,
    anna,
    openAs,
  }) => {
    await addLibrary(server);
    const page = await openAs(anna, "/settings", { hasWorker: false });
    await page.goto(server.url + path, { waitUntil: "networkidle" });
    const rail = page.getByRole("slider", { name: "Month" });
    await expect(rail).toHaveAttribute("aria-valuemax", `${MONTHS}`);
    await expect(tile(page, "0-0.jpg")).toBeInViewport();
    await expectAccessible(page);

    const requests = recordRequests(page, LISTINGS);
    await rail.press("End");
    await expect(tile(page, "99-0.jpg")).toBeInViewport();
    expect(requests).toHaveLength(1);

    const { height } = await rail.boundingBox();
    await rail.click({ position: { x: 40, y: height / 2 + 3 } });
    await expect(rail).toHaveAttribute("aria-valuetext", "Oct 2016");
    const first = tile(page, "50-0.jpg");
    await expect(first).toBeInViewport();
    expect(requests).toHaveLength(2);

    const place = await first.boundingBox();
    await server.put("Library/new.jpg");
    await expect(rail).toHaveAttribute("aria-valuemax", `${MONTHS + 1}`);
    expect(await first.boundingBox()).toEqual(place);
    expect(requests).toHaveLength(3);
    for (const url of requests)
      expect(Number(new URL(url).searchParams.get("limit"))).toBeLessThanOrEqual(600);

    // A photo far down the list still has its neighbors after a reload.
    await first.click();
    await page.reload();
    await page.getByRole("dialog").getByRole("button", { name: "50-1.jpg" }).waitFor();
    await page.keyboard.press("ArrowRight");
    await expect(page.getByRole("dialog", { name: "50-1.jpg" })).toBeVisible();
    await page.keyboard.press("Escape");
    await expect(tile(page, "50-1.jpg")).toBeInViewport();
    expectNoFaults(page);
  });
}

test("the gallery keeps its place when many files arrive, and while it is offline", async ({
  server,
  anna,
  openAs,
}) => {
  await addLibrary(server);
  await server.send("MKCOL", "/dav/home/.import");
  await server.change(
    Array.from({ length: 600 }, (_, at) => ({ op: "add", path: `.import/${at}.jpg`, content: "AAAA" })),
  );
  const page = await openAs(anna, "/photos", { hasWorker: false });
  const rail = page.getByRole("slider");
  await rail.press("PageDown");
  await expect(tile(page, "12-0.jpg")).toBeInViewport();

  await server.send("MOVE", "/dav/home/.import", {
    headers: { Destination: `${server.url}/dav/home/import` },
  });
  await expect(rail).toHaveAttribute("aria-valuemax", `${MONTHS + 1}`);
  await expect(tile(page, "12-0.jpg")).toBeInViewport();

  await routeFirst(page, LISTINGS, (route) => route.abort());
  await rail.press("End");
  await expect(tile(page, "99-0.jpg")).toBeInViewport();
});

/** Responds as the server does if a request runs out of time while it builds an index. */
const stillIndexing = (route) =>
  route.fulfill({ status: 503, headers: { "retry-after": "1" }, json: { code: "unavailable" } });

for (const path of ["/photos", "/p/home", "/search?q=lake"]) {
  test(`${path} loads by itself once the server has built its index`, async ({ server, anna, openAs }) => {
    await server.put("lake.jpg");
    const page = await openAs(anna, "/settings", { hasWorker: false });
    // Any event would also load the list again.
    await page.routeWebSocket(/./, () => {});
    await routeFirst(page, /\/(entries|api\/photos|api\/search)\?/, stillIndexing, 2);

    await page.goto(server.url + path);
    await expect(page.getByRole("alert")).toContainText("as soon as the server is ready");
    await expect(tileOrRow(page, "lake.jpg")).toBeVisible();
  });
}

test("a guest's folder waits for the index without reloading the page", async ({ server, open }) => {
  await server.send("MKCOL", "/dav/home/Trip");
  await server.put("Trip/lake.jpg");
  const share = await server.send("POST", "/api/projects/home/shares", { body: { path: "Trip" } });
  const page = await open("/", { hasWorker: false });
  await routeFirst(page, LISTINGS, stillIndexing, 2);

  let loads = 0;
  page.on("load", () => loads++);
  await page.goto(new URL((await share.json()).link, server.url).href);
  await expect(tileOrRow(page, "lake.jpg")).toBeVisible();
  expect(loads).toBe(1);
});

test("a range starts at the chosen photo, even if files have arrived above it", async ({
  server,
  anna,
  openAs,
}) => {
  await addLibrary(server);
  const page = await openAs(anna, "/photos");
  const rail = page.getByRole("slider");
  await tile(page, "0-3.jpg").click({ modifiers: ["Control"] });
  await rail.press("PageDown");
  await server.put("new.jpg");
  await expect(rail).toHaveAttribute("aria-valuemax", `${MONTHS + 1}`);

  await tile(page, "12-0.jpg").click({ modifiers: ["Shift"] });
  await rail.press("Home");
  await expect(tile(page, "0-4.jpg")).toHaveAttribute("aria-selected", "true");
  await expect(tile(page, "0-2.jpg")).toHaveAttribute("aria-selected", "false");
});

test("skipping a photo cancels its preview", async ({ server, anna, openAs }) => {
  const photo = detailedPhoto(2400, 1600);
  for (const name of ["b.jpg", "a.jpg"]) await server.put(name, photo);
  const page = await openAs(anna, "/photos", { hasWorker: false });
  const preview = /a\.jpg\?thumb=2048/;
  await holdRequests(page, /thumb=2048/);
  await Promise.all([page.waitForRequest(preview), tile(page, "a.jpg").click()]);

  const canceled = page.waitForEvent("requestfailed", (request) => preview.test(request.url()));
  await page.keyboard.press("ArrowRight");
  await canceled;
});

test("dragging the date handle to the oldest photo takes one request", async ({ server, anna, openAs }) => {
  await addLibrary(server);
  const page = await openAs(anna, "/photos", { size: "phone", hasWorker: false });
  const { x, y } = await page.getByRole("slider").locator(".current").boundingBox();
  await page.reload({ waitUntil: "networkidle" });
  const requests = recordRequests(page, LISTINGS);
  // On a busy machine, the finger would seem to rest between its moves.
  await page.clock.pauseAt(Date.now() + 60_000);

  const cdp = await page.context().newCDPSession(page);
  const touch = (type, ...touchPoints) => cdp.send("Input.dispatchTouchEvent", { type, touchPoints });
  await touch("touchStart", { x: x + 20, y: y + 10 });
  for (const to of [300, 400, 500, 600, 700, 840]) await touch("touchMove", { x: x + 20, y: to });
  await touch("touchEnd");
  await expect(tile(page, `99-${PHOTOS_PER_MONTH - 1}.jpg`)).toBeInViewport();
  expect(requests).toHaveLength(1);
  expectNoFaults(page);
});

test("five 12-megapixel photos cost a guest's phone at most 3 MB", async ({ server, open }) => {
  test.skip(binary.includes("/debug/"), "an unoptimized decoder exceeds the CPU limit of its sandbox");
  const photo = detailedPhoto(4000, 3000);
  await server.send("MKCOL", "/dav/home/Trip");
  for (let number = 8; number >= 0; number--) await server.put(`Trip/${number}.jpg`, photo);
  const share = await server.send("POST", "/api/projects/home/shares", { body: { path: "Trip" } });

  const page = await open("/", { size: "phone", deviceScaleFactor: 3, hasWorker: false });
  const responses = [];
  page.on("response", (response) => response.url().includes(".jpg") && responses.push(response));
  // This also turns the HTTP cache off, as a self-signed certificate does.
  const release = await holdRequests(page, /thumb=1440/);
  await page.goto(new URL((await share.json()).link, server.url).href);
  await tile(page, "1.jpg").tap();
  await expect(page.locator(".image-view img").first()).toHaveJSProperty("naturalWidth", 256);
  await expect(page.locator(".spinner")).toHaveCount(0);
  release();

  for (let number = 1; number <= 5; number++) {
    await expect(openImage(page, `${number}.jpg`)).toHaveJSProperty("naturalWidth", 1440);
    for (const neighbor of [number - 1, number + 1]) {
      const preloaded = page.locator(`img[src*="/${neighbor}.jpg?thumb=1440"]`);
      await expect(preloaded).toHaveJSProperty("naturalWidth", 1440);
      await expect(preloaded).toHaveJSProperty("complete", true);
    }
    if (number < 5) await page.keyboard.press("ArrowRight");
  }
  const bytes = responses.reduce((sum, response) => sum + Number(response.headers()["content-length"]), 0);
  expect(bytes).toBeLessThanOrEqual(3_000_000);
  expect(responses.filter((response) => !response.url().includes("thumb=256"))).toHaveLength(7);

  await page.locator(".image-view").dblclick();
  await expect(page.locator("[data-state=zoomed] picture img")).toHaveJSProperty("naturalWidth", 4000);
  expectNoFaults(page);
});

test("a HEIC photo fills a monitor, and is not downloaded in vain", async ({
  server,
  anna,
  openAs,
  folder,
}) => {
  requirePrograms("heif-enc", "heif-thumbnailer");
  writeFileSync(join(folder, "a.jpg"), detailedPhoto(2400, 400));
  execFileSync("heif-enc", ["-p", "preset=ultrafast", "a.jpg", "-o", "a.heic"], { cwd: folder });
  await server.put("a.HIF", readFileSync(join(folder, "a.heic")));

  const page = await openAs(anna, "/photos", { hasWorker: false });
  const originals = recordRequests(page, /\/a\.HIF(?!\?thumb)/);
  await tile(page, "a.HIF").click();
  await expect(openImage(page, "a.HIF")).toHaveJSProperty("naturalWidth", 2048);
  await page.locator(".image-view").dblclick();
  await expect(page.locator("[data-state=zoomed] picture img")).toHaveJSProperty("naturalWidth", 2048);
  expect(originals).toEqual([]);
  expectNoFaults(page);
});

test("the viewer shows the original if the server has no preview", async ({ server, anna, openAs }) => {
  await server.put("a.jpg", detailedPhoto(2400, 1600));
  const page = await openAs(anna, "/photos", { hasWorker: false });
  await page.route(/thumb=2048/, (route) => route.fulfill({ status: 204 }));
  await tile(page, "a.jpg").click();
  await expect(openImage(page, "a.jpg")).toHaveJSProperty("naturalWidth", 2400);
});

for (const [key, neighbor] of [
  ["ArrowLeft", "a.jpg"],
  ["ArrowRight", "c.jpg"],
]) {
  test(`${key} leaves a photo that someone else has deleted`, async ({ server, anna, openAs }) => {
    for (const name of ["d.jpg", "c.jpg", "b.jpg", "a.jpg"]) await server.put(name);
    const page = await openAs(anna, "/photos");
    await tile(page, "b.jpg").click();
    const inFilmstrip = page.getByRole("dialog").getByRole("button", { name: "b.jpg" });
    await inFilmstrip.waitFor();

    await server.send("DELETE", "/dav/home/b.jpg");
    await inFilmstrip.waitFor({ state: "detached" });
    await page.keyboard.press(key);
    await expect(page.getByRole("dialog", { name: neighbor })).toBeVisible();
  });
}

// The main flows of members and guests in Firefox and WebKit. All other tests use Chromium.

import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdtemp, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { expect } from "@playwright/test";
import { test as base } from "./fixtures.mjs";
import { pdf } from "./pdf.mjs";
import { requirePrograms } from "./prerequisites.mjs";
import { ENTER, engines, withBrowser } from "./webdriver.mjs";

const FILES = ["a.jpg", "b.webm", "c.pdf"];
const PROGRAMS = { Firefox: ["firefox-esr", "geckodriver"], WebKit: ["WebKitWebDriver", "xvfb-run"] };

const test = base.extend({
  /** Uploads files with the picker, and waits until the server has them in the folder `target`. */
  upload: ({ server, folder }, use) =>
    use(async (browser, names, target) => {
      await browser.click("Add files");
      await browser.pick(names.map((name) => join(folder, name)));
      for (const name of names) {
        const content = await readFile(join(folder, name));
        await expect
          .poll(async () => (await server.bytes(`${target}/${name}`))?.equals(content), name)
          .toBe(true);
      }
    }),

  /** Fills a new folder as a member, and returns a link to it. */
  shareFolder: ({ server, anna, upload }, use) =>
    use(async (browser, name) => {
      await browser.open(`${server.url}/p/home`);
      await browser.type("input", anna.user);
      await browser.type("input[type=password]", anna.password + ENTER);
      await browser.click("Add");
      await browser.click("New folder");
      await browser.type("dialog[open] input", name + ENTER);
      await browser.click(name);
      await browser.waitFor((wanted) => document.querySelector("main h1").innerText.includes(wanted), name);
      await upload(browser, FILES, name);
      await browser.run(delayLinkList);
      await browser.click("Share");
      await browser.clickSelector("dialog[open] [role=switch]");
      const path = await browser.waitFor(() => document.body.innerText.match(/\/s\/\S{43}/)[0]);
      await browser.click("Close");
      return server.url + path;
    }),
});

test.beforeEach(async ({ folder }) => {
  requirePrograms("ffmpeg");
  const local = (name) => join(folder, name);
  const source = ["-v", "error", "-f", "lavfi", "-i", "testsrc=size=320x240:rate=5:duration=1"];
  execFileSync("ffmpeg", [...source, "-frames:v", "1", local("a.jpg"), "-c:v", "libvpx", local("b.webm")]);
  await writeFile(local("c.pdf"), pdf(["The tenant shall pay"]));
  // Large enough to be uploaded in several parts.
  await writeFile(local("large.bin"), randomBytes(12 << 20));
});

/**
 * Opens a file in the gallery. Tiles move as their thumbnails arrive, and WebDriver clicks at a position
 * without waiting for that, so the click is sent to the element itself.
 */
function openTile(browser, name) {
  return browser.waitFor((label) => {
    if (document.querySelector("[role=dialog]")) return false;
    document.querySelector(`[role=option][aria-label='${label}']`).click();
    return true;
  }, name);
}

/** Opens the photo, the video and the PDF from the gallery. */
async function viewFiles(browser) {
  await browser.waitForText("c.pdf");
  await browser.click("Gallery");
  const hasLoaded = (selector) => document.querySelector(selector).naturalWidth > 0;
  await browser.waitFor(hasLoaded, "[role=option][aria-label='a.jpg'] img");
  await openTile(browser, "a.jpg");
  await browser.waitFor(hasLoaded, "[role=dialog] img[alt='a.jpg']");
  await browser.click("Close");
  await openTile(browser, "b.webm");
  await browser.waitFor(() => {
    const video = document.querySelector("video");
    return video.ended && video.videoWidth > 0;
  });
  await browser.click("Close");
  await openTile(browser, "c.pdf");
  await browser.waitForText("The tenant shall pay");
  await browser.click("Close");
}

/** Runs in the page. Slows down the request that keeps the share dialog's switch disabled. */
function delayLinkList() {
  const { fetch } = window;
  window.fetch = async (url, options) => {
    if (String(url).includes("/api/shares")) await new Promise((resolve) => setTimeout(resolve, 1000));
    return fetch(url, options);
  };
}

for (const engine of Object.keys(engines)) {
  test(`members and guests exchange files in ${engine}`, async ({ server, folder, upload, shareFolder }) => {
    requirePrograms(...PROGRAMS[engine]);
    const home = await mkdtemp(join(folder, engine));
    await withBrowser(engine, home, async (browser) => {
      const link = await shareFolder(browser, engine);
      await viewFiles(browser);

      await browser.open(`${server.url}/healthz`);
      await browser.deleteCookies();
      await browser.open(link);
      await viewFiles(browser);
      await openTile(browser, "a.jpg");
      await browser.click("Download");
      const photo = await readFile(join(folder, "a.jpg"));
      await expect(async () => expect(await readFile(join(home, "a.jpg"))).toEqual(photo)).toPass();

      const body = { path: engine, kind: "upload" };
      const inbox = await (await server.send("POST", "/api/projects/home/shares", { body })).json();
      await browser.open(new URL(inbox.link, server.url).href);
      await upload(browser, ["large.bin"], engine);
      await browser.waitForText("Arrived");
    });
  });
}

// Helpers for tests and screenshots of rooms: sending, receiving, and holding a transfer at a known offset.

import { createHash } from "node:crypto";
import { createReadStream } from "node:fs";
import { button } from "./locators.mjs";

/** Clicks a button and chooses files or a folder. */
export async function chooseFilesVia(opener, files) {
  const chooser = opener.page().waitForEvent("filechooser");
  await opener.click();
  await (await chooser).setFiles(files);
}

/** Offers files on the rooms page. Returns the room's link. */
export async function offer(page, files, name = "Send files") {
  const before = await page.getByRole("article").count();
  await chooseFilesVia(button(page, name), files);
  await page.getByRole("article").nth(before).waitFor();
  return page.url();
}

/** Accepts an offer with one click, and returns its download. */
export async function receive(page) {
  const started = page.waitForEvent("download");
  await page.getByRole("button", { name: /^Download( as zip)?$/ }).click();
  return started;
}

/** Holds back a page's uploads from an offset onward, until the returned function is called. */
export async function holdFrom(page, byte) {
  let release;
  const released = new Promise((resolve) => (release = resolve));
  await page.route("**/chunks/*", async (route) => {
    if (route.request().url().split("/").at(-1) * 65_536 >= byte) await released;
    await route.continue().catch(() => {});
  });
  return release;
}

export async function hashOf(path) {
  const hash = createHash("sha256");
  for await (const part of createReadStream(path)) hash.update(part);
  return hash.digest("hex");
}

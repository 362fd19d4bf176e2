// Takes a picture of each page, at both sizes and in both schemes: `npm run pictures`. They show a real
// server with made-up files. All go to `pictures/`, which git ignores, and some to the guide. Arguments
// choose pages.

import { copyFile, mkdir } from "node:fs/promises";
import { fileURLToPath } from "node:url";
import { logIn, startBrowser } from "./tests/browser.mjs";
import { during, moveIn, pages } from "./tests/household.mjs";
import { startServer } from "./tests/server.mjs";

const all = fileURLToPath(new URL("pictures/", import.meta.url));
const guide = fileURLToPath(new URL("../../../docs/guide/pictures/", import.meta.url));
/** The pages that the guide shows: in light on a desktop, and in dark on a phone. */
const ofGuide = {
  "desktop-light": ["files", "photos", "look-back", "share", "health", "room"],
  "phone-dark": ["photos"],
};
const chosen = process.argv.slice(2);
const isChosen = (name) => chosen.length === 0 || chosen.includes(name);

async function take(page, name, size) {
  if (!isChosen(name)) return;
  await page.mouse.move(0, 0);
  await page.waitForTimeout(400);
  await page.waitForFunction(() =>
    [...document.images].every((image) => image.complete || image.loading === "lazy"),
  );
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme });
    const path = `${all}${name}-${size}-${colorScheme}.png`;
    await page.screenshot({ path });
    if (ofGuide[`${size}-${colorScheme}`]?.includes(name))
      await copyFile(path, `${guide}${name}-${size}.png`);
  }
}

await mkdir(all, { recursive: true });
const [server, browser] = await Promise.all([startServer(), startBrowser()]);
try {
  const { anna, link } = await moveIn(server, browser);
  for (const size of ["desktop", "phone"]) {
    const page = await browser.open(link, { size, hasWorker: false });
    // With an address of this machine, a room would warn that others cannot reach it.
    await page.route("**/api/server", async (route) => {
      const about = await (await route.fetch()).json();
      await route.fulfill({ json: { ...about, public_url: "https://drive.example" } });
    });
    await take(page, "link", size);
    await page.goto(server.url);
    await page.getByLabel("Password").waitFor();
    await take(page, "start", size);
    await logIn(page, anna);
    for (const [name, one] of Object.entries(pages)) {
      if (isChosen(name)) await during(page, one, () => take(page, name, size));
    }
  }
} finally {
  await browser.close();
  await server.stop();
}

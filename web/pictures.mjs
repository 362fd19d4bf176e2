// Takes a screenshot of each page, at both sizes and in both color schemes: `npm run pictures`. They show a
// real server with sample files. All go to `pictures/`, which Git ignores, and some also go to the guide.
// Arguments select pages.

import { copyFile, mkdir } from "node:fs/promises";
import { fileURLToPath } from "node:url";
import { logIn, startBrowser } from "./tests/browser.mjs";
import {
  chooseFirstPassword,
  withGuestPage,
  withPage,
  seedDrive,
  guestPages,
  pages,
  photo,
} from "./tests/household.mjs";
import { startServer } from "./tests/server.mjs";

const all = fileURLToPath(new URL("pictures/", import.meta.url));
const guide = fileURLToPath(new URL("../docs/guide/pictures/", import.meta.url));
/** The pages shown in the guide: light on desktop, and dark on a phone. */
const guidePages = {
  "desktop-light": ["files", "photos", "look-back", "share", "health", "room"],
  "phone-dark": ["photos"],
};
/** Photo libraries, which are added last so that they do not appear on the other pages. */
const libraries = {
  "sparse-library": { count: 40, perDay: 1, daysApart: 1 },
  "dense-library": { count: 600, perDay: 25, daysApart: 70 },
};
const selected = process.argv.slice(2);
const isSelected = (name) => selected.length === 0 || selected.includes(name);

async function screenshot(page, name, size) {
  if (!isSelected(name)) return;
  await page.mouse.move(0, 0);
  await page.waitForTimeout(400);
  await page.waitForFunction(() =>
    [...document.images].every((image) => image.complete || image.loading === "lazy"),
  );
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme });
    const path = `${all}${name}-${size}-${colorScheme}.png`;
    await page.screenshot({ path });
    if (guidePages[`${size}-${colorScheme}`]?.includes(name))
      await copyFile(path, `${guide}${name}-${size}.png`);
  }
}

/** Fills a folder with photos, and takes screenshots of its gallery and viewer. */
async function showLibrary(user, name, { count, perDay, daysApart }) {
  const studio = await browser.open("about:blank");
  const photos = await Promise.all(Array.from({ length: 13 }, (_, number) => photo(studio, number)));
  await server.send("MKCOL", `/dav/home/${name}`);
  for (let number = 0; number < count; number++) {
    const day = Date.UTC(2024, 7, 20 - Math.floor(number / perDay) * daysApart, 12);
    const upload = {
      body: photos[number % photos.length],
      headers: { "X-OC-Mtime": `${day / 1000 - number}` },
    };
    await server.send("PUT", `/dav/home/${name}/IMG_${1000 + number}.jpg`, upload);
  }

  for (const size of ["desktop", "phone"]) {
    const page = await browser.open(server.url, { size, hasWorker: false });
    await logIn(page, user);
    await page.goto(`${server.url}/p/home/${name}`, { waitUntil: "networkidle" });
    await screenshot(page, name, size);

    await page.getByRole("option", { name: "IMG_1003.jpg" }).click();
    await screenshot(page, `${name}-viewer`, size);
  }
}

await mkdir(all, { recursive: true });
const [server, browser] = await Promise.all([startServer(), startBrowser()]);
try {
  await chooseFirstPassword(server);
  const { anna, link } = await seedDrive(server, browser.open);
  for (const size of ["desktop", "phone"]) {
    const page = await browser.open(link, { size, hasWorker: false });
    // With a loopback URL, a room would warn that others cannot reach it.
    await page.route("**/api/server", async (route) => {
      const about = await (await route.fetch()).json();
      await route.fulfill({ json: { ...about, public_url: "https://drive.example" } });
    });
    for (const [name, one] of Object.entries(guestPages)) {
      if (isSelected(name)) await withGuestPage(page, server, anna, one, () => screenshot(page, name, size));
    }
    await page.goto(server.url);
    await page.getByLabel("Password").waitFor();
    await screenshot(page, "start", size);
    await logIn(page, anna);
    for (const [name, one] of Object.entries(pages)) {
      if (isSelected(name)) await withPage(page, one, () => screenshot(page, name, size));
    }
  }

  for (const [name, library] of Object.entries(libraries)) {
    if (isSelected(name) || isSelected(`${name}-viewer`)) await showLibrary(anna, name, library);
  }
} finally {
  await browser.close();
  await server.stop();
}

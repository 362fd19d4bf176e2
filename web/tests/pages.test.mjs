// Checks for every page: it is accessible, offers only permitted actions, and cannot be framed.

import { once } from "node:events";
import { createServer } from "node:http";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { logIn } from "./browser.mjs";
import { householdTest as test } from "./fixtures.mjs";
import { guestPages, pages, visit, withGuestPage, withPage } from "./household.mjs";
import { link } from "./locators.mjs";

async function expectNoOverflow(boxes) {
  const overflowing = (all) =>
    all.filter((box) => box.scrollWidth > box.clientWidth).map((box) => box.className);
  await expect.poll(() => boxes.evaluateAll(overflowing)).toEqual([]);
}

async function expectAccessibleInBothSchemes(page) {
  await page.emulateMedia({ colorScheme: "light" });
  await expectAccessible(page);
  await page.emulateMedia({ colorScheme: "dark" });
  await expectAccessible(page, ["color-contrast", "link-in-text-block"]);
}

for (const size of ["desktop", "phone"])
  test(`each page is accessible, and fits the screen: ${size}`, async ({ anna, open }) => {
    const page = await open("/", { size });
    await expect(page.getByLabel("Password")).toBeVisible();
    await expectAccessibleInBothSchemes(page);
    await logIn(page, anna);
    for (const [name, one] of Object.entries(pages)) {
      await test.step(name, () =>
        withPage(page, one, async () => {
          await expectAccessibleInBothSchemes(page);
          await expectNoOverflow(page.locator(".main, .body, .list, dialog"));
        }),
      );
    }
    expectNoFaults(page);
  });

for (const size of ["desktop", "phone"])
  test(`each guest page is accessible, and fits the screen: ${size}`, async ({
    server,
    household,
    anna,
    open,
  }) => {
    const page = await open(household.link, { size });
    for (const [name, one] of Object.entries(guestPages)) {
      await test.step(name, () =>
        withGuestPage(page, server, anna, one, async () => {
          await expectAccessibleInBothSchemes(page);
          await expectNoOverflow(page.locator("main, .list"));
        }),
      );
    }
    // Several of these pages exist to show a rejected request.
    expectNoFaults(page, { except: /status of (40[134]|507)/ });
  });

test("a share link shows photos, unless that would use up its downloads", async ({
  server,
  household,
  open,
}) => {
  const page = await open(household.link);
  await page.waitForFunction(() => [...document.images].filter((one) => one.naturalWidth).length === 14);
  const body = { path: "Renovation/Site photos", downloads: 1 };
  const limited = await (await server.send("POST", "/api/projects/home/shares", { body })).json();
  await page.goto(new URL(limited.link, server.url).href);
  await expect(link(page, "IMG_2041.jpg")).toBeVisible();
  await expect(page.locator("img")).toHaveCount(0);
  expectNoFaults(page);
});

test("no page offers a viewer a way to make changes", async ({ server, open }) => {
  const page = await open("/");
  const carla = await server.addUser("carla", "viewer");
  // She owns her private project, and could undo changes there.
  await server.send("DELETE", "/api/projects/private", { by: carla });
  await logIn(page, carla);
  const sent = [];
  page.on(
    "request",
    (one) => one.method() !== "GET" && !one.url().endsWith("/lookup") && sent.push(one.url()),
  );
  page.on("filechooser", () => sent.push("files"));
  const changes = /^(Add(?! star| a project)|Share|Rename|Move|Copy to|Delete|Restore|Undo|New folder)/;
  const offered = page
    .getByRole("button", { name: changes })
    .or(page.getByRole("menuitem", { name: changes }));
  const expectNone = () => expect(offered).toHaveCount(0);
  for (const name of ["details", "photos", "viewer", "look-back", "deleted"]) {
    await withPage(page, pages[name], expectNone);
  }
  for (const at of ["/p/home/Renovation", "/search?q=budget"]) {
    await visit(page, at);
    await page.getByRole("button", { name: "More for Budget.xlsx" }).click();
    await expect(page.getByRole("menuitem", { name: "Download" })).toBeVisible();
    await expectNone();
    const keys = ["Delete", "F2", "m", "n", "s", "u"];
    for (const key of [
      "Escape",
      "ArrowDown",
      "Escape",
      ...keys,
      "Control+a",
      ...keys,
      "Control+x",
      "Control+v",
    ]) {
      await page.keyboard.press(key);
    }
    await expectNone();
    await expect(page.locator("dialog, input")).toHaveCount(0);
  }
  await visit(page, "/p/home/Renovation");
  await page.getByRole("row", { name: "Budget.xlsx" }).dragTo(page.getByRole("row", { name: "Plans" }));
  await link(page, "Plans").click();
  await expect(link(page, "Ground floor.pdf")).toBeVisible();
  expect(sent).toEqual([]);
  expectNoFaults(page);
});

test("other sites cannot embed a page in a frame", async ({ server, household, open }) => {
  const framed = [`${server.url}/`, `${server.url}/p/home`, `${server.url}/api/docs`, household.link];
  const html = framed.map((address) => `<iframe src="${address}"></iframe>`).join("");
  const site = createServer((_, answer) => answer.writeHead(200, { "Content-Type": "text/html" }).end(html));
  await once(site.unref().listen(0, "127.0.0.1"), "listening");
  const page = await open(`http://127.0.0.1:${site.address().port}/`);
  const frames = page.mainFrame().childFrames();
  const protocols = () => Promise.all(frames.map((frame) => frame.evaluate(() => location.protocol)));
  await expect.poll(protocols).toEqual(Array(framed.length).fill("chrome-error:"));
  site.close();
});

// Checks for every page: it is accessible, offers only permitted actions, and cannot be framed.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { withGuestPage, withPage, seedDrive, guestPages, pages, visit } from "./household.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna, link;
before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  ({ anna, link } = await seedDrive(server, browser));
});
after(() => Promise.all([browser?.close(), server?.stop()]));

const named = (page, name) => page.getByRole("link", { name, exact: true });

async function assertAccessibleInBothSchemes(page) {
  await page.emulateMedia({ colorScheme: "light" });
  await assertAccessible(page);
  await page.emulateMedia({ colorScheme: "dark" });
  await assertAccessible(page, ["color-contrast", "link-in-text-block"]);
}

for (const size of ["desktop", "phone"])
  test(`each page is accessible, and fits the screen: ${size}`, async () => {
    const page = await browser.open(server.url, { size });
    await page.getByLabel("Password").waitFor();
    await assertAccessibleInBothSchemes(page);
    await logIn(page, anna);
    const faults = [];
    for (const [name, one] of Object.entries(pages)) {
      await withPage(page, one, async () => {
        await assertAccessibleInBothSchemes(page).catch((error) => faults.push(`${name}: ${error.actual}`));
        const tooWide = (all) => all.some((box) => box.scrollWidth > box.clientWidth);
        if (await page.locator(".main, .body, .list, dialog").evaluateAll(tooWide))
          faults.push(`${name} is too wide`);
      });
    }
    assert.deepEqual(faults, []);
    assertNoFaults(page);
    await page.close();
  });

for (const size of ["desktop", "phone"])
  test(`each guest page is accessible, and fits the screen: ${size}`, async () => {
    const page = await browser.open(link, { size });
    const faults = [];
    for (const [name, one] of Object.entries(guestPages)) {
      await withGuestPage(page, server, anna, one, async () => {
        await assertAccessibleInBothSchemes(page).catch((error) => faults.push(`${name}: ${error.actual}`));
        const tooWide = (all) => all.some((box) => box.scrollWidth > box.clientWidth);
        if (await page.locator("main, .list").evaluateAll(tooWide)) faults.push(`${name} is too wide`);
      });
    }
    // Several of these pages exist to show a rejected request.
    faults.push(...page.faults.filter((fault) => !/status of (40[134]|507)/.test(fault)));
    assert.deepEqual(faults, []);
    await page.close();
  });

test("a share link shows photos, unless that would use up its downloads", async () => {
  const page = await browser.open(link);
  await page.waitForFunction(() => [...document.images].filter((one) => one.naturalWidth).length === 14);
  const body = { path: "Renovation/Site photos", downloads: 1 };
  const limited = await (await server.send("POST", "/api/projects/home/shares", { body })).json();
  await page.goto(new URL(limited.link, server.url).href);
  await named(page, "IMG_2041.jpg").waitFor();
  assert.equal(await page.locator("img").count(), 0);
  assertNoFaults(page);
  await page.close();
});

test("no page offers a viewer a way to make changes", async () => {
  const page = await browser.open(server.url);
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
  const changes = /^(Add(?! star)|Share|Rename|Move|Copy to|Delete|Restore|Undo|New folder)/;
  const offered = page
    .getByRole("button", { name: changes })
    .or(page.getByRole("menuitem", { name: changes }));
  const assertNone = async () => assert.deepEqual(await offered.allInnerTexts(), []);
  for (const name of ["details", "photos", "viewer", "look-back", "deleted"]) {
    await withPage(page, pages[name], assertNone);
  }
  for (const at of ["/p/home/Renovation", "/search?q=budget"]) {
    await visit(page, at);
    await page.getByRole("button", { name: "More for Budget.xlsx" }).click();
    await page.getByRole("menuitem", { name: "Download" }).waitFor();
    await assertNone();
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
    await assertNone();
    assert.equal(await page.locator("dialog, input").count(), 0);
  }
  await visit(page, "/p/home/Renovation");
  await page.getByRole("row", { name: "Budget.xlsx" }).dragTo(page.getByRole("row", { name: "Plans" }));
  await named(page, "Plans").click();
  await named(page, "Ground floor.pdf").waitFor();
  assert.deepEqual(sent, []);
  assertNoFaults(page);
  await page.close();
});

test("other sites cannot embed a page in a frame", async (t) => {
  const framed = [`${server.url}/`, `${server.url}/p/home`, `${server.url}/api/docs`, link];
  const html = framed.map((address) => `<iframe src="${address}"></iframe>`).join("");
  const site = createServer((_, answer) => answer.writeHead(200, { "Content-Type": "text/html" }).end(html));
  await once(site.listen(0, "127.0.0.1"), "listening");
  const page = await browser.open(`http://127.0.0.1:${site.address().port}/`);
  t.after(async () => (await page.context().close(), site.close()));
  const shown = await Promise.all(
    page
      .mainFrame()
      .childFrames()
      .map((frame) => frame.evaluate(() => location.protocol)),
  );
  assert.deepEqual(shown, Array(framed.length).fill("chrome-error:"));
});

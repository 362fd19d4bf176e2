// Browsing a folder's history, and restoring what others have changed or deleted.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { assertAccessible, assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { visit } from "./household.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna, ben;
before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  [anna, ben] = [await server.addUser("anna"), await server.addUser("ben", "owner")];
});
afterEach(() => browser.closePages());
after(() => Promise.all([server?.stop(), browser?.close()]));

const put = (path, body, by) => server.send("PUT", `/dav/home/${encodeURI(path)}`, { body, by });
const row = (page, name) =>
  page.getByRole("row").filter({ has: page.getByRole("link", { name, exact: true }) });

/** Creates a folder as anna. Then ben changes one file, deletes another and adds a third. */
async function makeFolder(name) {
  await server.send("MKCOL", `/dav/home/${encodeURI(name)}`, { by: anna });
  await server.send("MKCOL", `/dav/home/${encodeURI(name)}/Quotes`, { by: anna });
  for (const file of ["Plan.txt", "Letter.txt", "Same.txt", "Quotes/Tiles.txt"])
    await put(`${name}/${file}`, `${file} by anna`, anna);
  await put(`${name}/Plan.txt`, "ben's plan", ben);
  for (const gone of ["Letter.txt", "Quotes"])
    await server.send("DELETE", `/dav/home/${encodeURI(name)}/${gone}`, { by: ben });
  await put(`${name}/New.txt`, "new", ben);
}

async function openFolder(name, user, options) {
  const page = await browser.open(`${server.url}/p/home/${encodeURI(name)}`, options);
  await logIn(page, user);
  await row(page, "New.txt").waitFor();
  return page;
}

const read = async (path) => (await server.send("GET", `/dav/home/${encodeURI(path)}`)).text();

test("a folder's past state can be viewed and restored, and the restore undone", async () => {
  await makeFolder("Renovation");
  const page = await openFolder("Renovation", anna);
  await page.getByRole("button", { name: "History" }).click();
  await row(page, "Letter.txt").getByText("Deleted since").first().waitFor();
  await row(page, "Plan.txt").getByText("Older version").first().waitFor();
  await row(page, "Same.txt").getByText("Same as now").first().waitFor();
  const heading = await page.getByRole("columnheader", { name: "Compared with now" }).boundingBox();
  const cell = await row(page, "Same.txt").getByText("Same as now").first().boundingBox();
  assert.ok(Math.abs(cell.x - heading.x) < 1, "it stands below its heading");
  assert.equal(await row(page, "New.txt").count(), 0);
  await assertAccessible(page);

  const opened = page.waitForEvent("popup");
  await page.getByRole("link", { name: "Plan.txt" }).click();
  assert.match(await (await opened).locator("body").innerText(), /Plan\.txt by anna/);

  await page.getByRole("link", { name: "Quotes" }).click();
  await row(page, "Tiles.txt").waitFor();
  await page.goBack();
  await row(page, "Letter.txt").waitFor();
  await page.getByRole("button", { name: "Restore all of this" }).click();
  await page.getByText("3 items restored, 1 reverted").waitFor();
  await row(page, "New.txt").waitFor();
  await row(page, "Quotes").waitFor();
  assert.equal(await read("Renovation/Plan.txt"), "Plan.txt by anna");
  assert.equal(await read("Renovation/Quotes/Tiles.txt"), "Quotes/Tiles.txt by anna");

  await page.getByRole("button", { name: "Undo" }).click();
  await row(page, "Letter.txt").waitFor({ state: "detached" });
  await row(page, "Quotes").waitFor({ state: "detached" });
  assert.equal(await read("Renovation/Plan.txt"), "ben's plan");
  assertNoFaults(page);
});

test("restoring a whole project brings back renamed files, and lists what it had to skip", async () => {
  const dav = (method, path, options) => server.send(method, `/dav/Office/${path}`, { by: ben, ...options });
  await server.send("POST", "/api/projects", { by: ben, body: { name: "Office" } });
  for (const name of ["a.txt", "b.txt", "c.txt"]) await dav("PUT", name, { body: "good" });
  await setTimeout(2);
  const at = new Date().toISOString();
  for (const name of ["a.txt", "b.txt"]) {
    await dav("PUT", name, { body: "encrypted" });
    await dav("MOVE", name, { headers: { Destination: `/dav/Office/${name}.locked` } });
  }
  await dav("DELETE", "c.txt");
  await dav("MKCOL", "c.txt");
  const page = await browser.open(`${server.url}/p/Office?at=${at}`);
  await logIn(page, ben);
  await page.getByRole("button", { name: "Restore all of this" }).click();
  const dialog = page.getByRole("dialog", { name: "Not everything was restored" });
  await dialog.getByText("2 items restored, 0 reverted").waitFor();
  const skipped = await dialog.getByRole("list", { name: "1 item skipped" }).innerText();
  assert.match(skipped, /^c\.txt\s+Another file or folder has this path now$/);
  for (const name of ["a.txt", "b.txt"]) assert.equal(await (await dav("GET", name)).text(), "good");

  await dialog.getByRole("button", { name: "Take this back" }).click();
  await page.getByText("Undone", { exact: true }).waitFor();
  await assert.rejects(dav("GET", "a.txt"), /: 404 /);
  assertNoFaults(page);
});

test("a single past file can be restored by keyboard", async () => {
  await makeFolder("Desk");
  const page = await openFolder("Desk", anna);
  await row(page, "New.txt").click({ position: { x: 300, y: 10 } });
  await page.keyboard.press("h");
  await row(page, "Letter.txt").waitFor();
  await page.keyboard.press("ArrowRight");
  await row(page, "New.txt").waitFor();
  await page.getByRole("button", { name: "History" }).click();
  await row(page, "Letter.txt").click({ button: "right" });
  await page.getByRole("menuitem", { name: "Restore" }).click();
  await page.getByText("1 item restored, 0 reverted").waitFor();
  await row(page, "Letter.txt").getByText("Same as now").first().waitFor();
  await page.keyboard.press("Escape");
  await row(page, "Letter.txt").waitFor();
  assert.equal(await row(page, "Quotes").count(), 0);
  assertNoFaults(page);
});

test("on a phone, a past folder can be copied next to the current one", async () => {
  await makeFolder("Garden");
  const page = await openFolder("Garden", anna, { size: "phone", scheme: "dark" });
  await page.getByRole("button", { name: "History" }).click();
  await row(page, "Letter.txt").waitFor();
  await assertAccessible(page);
  await page.getByRole("button", { name: "Copy to a new folder" }).click();
  await page.getByRole("heading", { level: 1, name: /^Garden 2\d{3}-/ }).waitFor();
  await row(page, "Letter.txt").waitFor();
  assert.equal(await row(page, "New.txt").count(), 0);
  assertNoFaults(page);
});

test("each of 20 moments shows the names, sizes and content of that time", async () => {
  await server.send("MKCOL", "/dav/home/Diary");
  const files = new Map();
  const copies = [];
  for (let step = 0; step < 20; step++) {
    const [name, oldest] = [`${(step * 3) % 7}.txt`, [...files.keys()][0]];
    if (step % 5 === 3) {
      await server.change([{ op: "rename", path: `Diary/${oldest}`, to: `Diary/old ${step}.txt` }]);
      files.set(`old ${step}.txt`, files.get(oldest)).delete(oldest);
    } else if (step % 5 === 4) {
      await server.change([{ op: "delete", path: `Diary/${oldest}` }]);
      files.delete(oldest);
    } else {
      files.set(name, `step ${step}`.padEnd(10 + step, "."));
      await server.put(`Diary/${name}`, files.get(name));
    }
    // The server's clock has a higher resolution.
    await setTimeout(2);
    copies.push([new Date().toISOString(), new Map(files)]);
    await setTimeout(2);
  }
  const page = await browser.open(server.url);
  await logIn(page, anna);
  for (const [at, copy] of copies.toReversed()) {
    await visit(page, `/p/home/Diary?at=${at}`);
    await page.waitForFunction(
      (expected) => {
        const shown = (line) => `${line.querySelector("a")?.innerText} ${line.innerText.match(/\d+ B/)}`;
        return (
          String([...document.querySelectorAll(".snapshot .rows .file-row")].map(shown).sort()) === expected
        );
      },
      String([...copy].map(([name, content]) => `${name} ${content.length} B`).sort()),
    );
    for (const [name, content] of copy) {
      const then = await page.request.get(`${server.url}/api/projects/home/files/Diary/${name}?at=${at}`);
      assert.equal(await then.text(), content);
    }
  }
  assertNoFaults(page);
});

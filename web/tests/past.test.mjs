// Browsing a folder's history, and restoring what others have changed or deleted.

import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { test as base } from "./fixtures.mjs";
import { visit } from "./household.mjs";
import { row } from "./locators.mjs";

const test = base.extend({
  /** Creates a folder as anna. Then ben changes one file, deletes another and adds a third. */
  makeFolder: ({ server, anna, ben }, use) =>
    use(async (name) => {
      const put = (path, body, by) => server.send("PUT", `/dav/home/${encodeURI(path)}`, { body, by });
      await server.send("MKCOL", `/dav/home/${encodeURI(name)}`, { by: anna });
      await server.send("MKCOL", `/dav/home/${encodeURI(name)}/Quotes`, { by: anna });
      for (const file of ["Plan.txt", "Letter.txt", "Same.txt", "Quotes/Tiles.txt"])
        await put(`${name}/${file}`, `${file} by anna`, anna);
      await put(`${name}/Plan.txt`, "ben's plan", ben);
      for (const gone of ["Letter.txt", "Quotes"])
        await server.send("DELETE", `/dav/home/${encodeURI(name)}/${gone}`, { by: ben });
      await put(`${name}/New.txt`, "new", ben);
    }),

  openFolder: ({ openAs }, use) =>
    use(async (name, user, options) => {
      const page = await openAs(user, `/p/home/${encodeURI(name)}`, options);
      await expect(row(page, "New.txt")).toBeVisible();
      return page;
    }),
});

test.use({ roles: { ben: "owner" } });

/** Returns a time after all earlier changes and before all later ones. The server's clock is finer than ours. */
async function markTime() {
  const time = Date.now() + 1;
  await expect.poll(Date.now, { intervals: [1] }).toBeGreaterThan(time);
  return new Date(time).toISOString();
}

test("a folder's past state can be viewed and restored, and the restore undone @gate", async ({
  server,
  anna,
  makeFolder,
  openFolder,
}) => {
  await makeFolder("Renovation");
  const page = await openFolder("Renovation", anna);
  await page.getByRole("button", { name: "History" }).click();
  await expect(row(page, "Letter.txt").getByText("Deleted since").first()).toBeVisible();
  await expect(row(page, "Plan.txt").getByText("Older version").first()).toBeVisible();
  await expect(row(page, "Same.txt").getByText("Same as now").first()).toBeVisible();
  await expect(async () => {
    const heading = await page.getByRole("columnheader", { name: "Compared with now" }).boundingBox();
    const cell = await row(page, "Same.txt").getByText("Same as now").first().boundingBox();
    expect(Math.abs(cell.x - heading.x), "it stands below its heading").toBeLessThan(1);
  }).toPass();
  await expect(row(page, "New.txt")).toHaveCount(0);
  await expectAccessible(page);

  const opened = page.waitForEvent("popup");
  await page.getByRole("link", { name: "Plan.txt" }).click();
  await expect((await opened).locator("body")).toHaveText(/Plan\.txt by anna/, { useInnerText: true });

  await page.getByRole("link", { name: "Quotes" }).click();
  await expect(row(page, "Tiles.txt")).toBeVisible();
  await page.goBack();
  await expect(row(page, "Letter.txt")).toBeVisible();
  await page.getByRole("button", { name: "Restore all of this" }).click();
  await expect(page.getByText("3 items restored, 1 reverted")).toBeVisible();
  await expect(row(page, "New.txt")).toBeVisible();
  await expect(row(page, "Quotes")).toBeVisible();
  await expect.poll(() => server.text("Renovation/Plan.txt")).toBe("Plan.txt by anna");
  await expect.poll(() => server.text("Renovation/Quotes/Tiles.txt")).toBe("Quotes/Tiles.txt by anna");

  await page.getByRole("button", { name: "Undo" }).click();
  await expect(row(page, "Letter.txt")).toHaveCount(0);
  await expect(row(page, "Quotes")).toHaveCount(0);
  await expect.poll(() => server.text("Renovation/Plan.txt")).toBe("ben's plan");
  expectNoFaults(page);
});

test("restoring a whole project brings back renamed files, and lists what it had to skip", async ({
  server,
  ben,
  openAs,
}) => {
  const dav = (method, path, options) => server.send(method, `/dav/Office/${path}`, { by: ben, ...options });
  await server.send("POST", "/api/projects", { by: ben, body: { name: "Office" } });
  for (const name of ["a.txt", "b.txt", "c.txt"]) await dav("PUT", name, { body: "good" });
  const at = await markTime();
  for (const name of ["a.txt", "b.txt"]) {
    await dav("PUT", name, { body: "encrypted" });
    await dav("MOVE", name, { headers: { Destination: `/dav/Office/${name}.locked` } });
  }
  await dav("DELETE", "c.txt");
  await dav("MKCOL", "c.txt");
  const page = await openAs(ben, `/p/Office?at=${at}`);
  await page.getByRole("button", { name: "Restore all of this" }).click();
  const dialog = page.getByRole("dialog", { name: "Not everything was restored" });
  await expect(dialog.getByText("2 items restored, 0 reverted")).toBeVisible();
  const skipped = dialog.getByRole("list", { name: "1 item skipped" });
  await expect(skipped).toHaveText(/^c\.txt\s+Another file or folder has this path now$/, {
    useInnerText: true,
  });
  for (const name of ["a.txt", "b.txt"])
    await expect.poll(async () => (await dav("GET", name)).text()).toBe("good");

  await dialog.getByRole("button", { name: "Take this back" }).click();
  await expect(page.getByText("Undone", { exact: true })).toBeVisible();
  await expect(dav("GET", "a.txt")).rejects.toThrow(/: 404 /);
  expectNoFaults(page);
});

test("a single past file can be restored by keyboard", async ({ anna, makeFolder, openFolder }) => {
  await makeFolder("Desk");
  const page = await openFolder("Desk", anna);
  await row(page, "New.txt").click({ position: { x: 300, y: 10 } });
  await page.keyboard.press("h");
  await expect(row(page, "Letter.txt")).toBeVisible();
  await page.keyboard.press("ArrowRight");
  await expect(row(page, "New.txt")).toBeVisible();
  await page.getByRole("button", { name: "History" }).click();
  await row(page, "Letter.txt").click({ button: "right" });
  await page.getByRole("menuitem", { name: "Restore" }).click();
  await expect(page.getByText("1 item restored, 0 reverted")).toBeVisible();
  await expect(row(page, "Letter.txt").getByText("Same as now").first()).toBeVisible();
  await page.keyboard.press("Escape");
  await expect(row(page, "Letter.txt")).toBeVisible();
  await expect(row(page, "Quotes")).toHaveCount(0);
  expectNoFaults(page);
});

test("on a phone, a past folder can be copied next to the current one", async ({
  anna,
  makeFolder,
  openFolder,
}) => {
  await makeFolder("Garden");
  const page = await openFolder("Garden", anna, { size: "phone", scheme: "dark" });
  await page.getByRole("button", { name: "History" }).click();
  await expect(row(page, "Letter.txt")).toBeVisible();
  await expectAccessible(page);
  await page.getByRole("button", { name: "Copy to a new folder" }).click();
  await expect(page.getByRole("heading", { level: 1, name: /^Garden 2\d{3}-/ })).toBeVisible();
  await expect(row(page, "Letter.txt")).toBeVisible();
  await expect(row(page, "New.txt")).toHaveCount(0);
  expectNoFaults(page);
});

test("each of 20 moments shows the names, sizes and content of that time", async ({
  server,
  anna,
  openAs,
}) => {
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
    copies.push([await markTime(), new Map(files)]);
  }
  const page = await openAs(anna);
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
      expect(await then.text()).toBe(content);
    }
  }
  expectNoFaults(page);
});

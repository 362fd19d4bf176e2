// Search across all projects.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { startServer } from "./server.mjs";

let server, browser, ben;
before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  ben = await server.addUser("ben");
  await server.send("POST", "/api/projects", { by: ben, body: { name: "Rowing club" } });
  await server.send("MKCOL", "/dav/home/Renovation");
  await server.put("Renovation/Kitchen plán v3.pdf");
  await server.put("Renovation/Planks.jpg");
  await server.put("Notes.md");
  await server.send("PUT", "/dav/Rowing%20club/Season%20plan%202027.xlsx", { by: ben, body: "x" });
});
afterEach(() => browser.closePages());
after(() => Promise.all([server?.stop(), browser?.close()]));

for (const size of ["desktop", "phone"]) {
  test(`search finds files in all projects while typing, on a ${size}`, async () => {
    const page = await browser.open(server.url, { size });
    await logIn(page, ben);
    await page.getByRole("link", { name: "Notes.md" }).waitFor();
    if (size === "phone") await page.getByRole("button", { name: "Search everything" }).click();
    else await page.keyboard.press("/");
    const field = page.getByRole("combobox", { name: "Search everything" });
    await field.fill("2027 season");
    await page.getByText("1 result").waitFor();
    assert.deepEqual(await page.locator("mark").allInnerTexts(), ["Season", "2027"]);
    await field.fill("plan");
    await page.getByText("3 results").waitFor();
    const hits = page.getByRole("option");
    assert.match(await hits.first().innerText(), /^Planks\.jpg/, "names that begin with it are first");
    assert.deepEqual((await page.locator("mark").allInnerTexts()).sort(), ["Plan", "plan", "plán"]);
    await assertAccessible(page);

    await page.getByRole("button", { name: "Photos", exact: true }).click();
    await page.getByText("1 result").waitFor();
    await field.press("Alt+Enter");
    await page.getByRole("heading", { level: 1, name: "Renovation" }).waitFor();
    assertNoFaults(page);
  });
}

test("the full results are a list from which files can be deleted", async () => {
  const page = await browser.open(`${server.url}/search?q=plan`);
  await logIn(page, ben);
  await page.getByRole("heading", { level: 1, name: "Results for “plan”" }).waitFor();
  await page.getByText("3 results").waitFor();
  await page.getByRole("checkbox", { name: "Select all" }).click();
  await page.getByRole("button", { name: "Delete" }).click();
  await page.getByText("No matching files or folders.").waitFor();
  assertNoFaults(page);
});

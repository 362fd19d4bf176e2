// Search across all projects.

import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { test } from "./fixtures.mjs";

test.beforeEach(async ({ server, ben }) => {
  await server.send("POST", "/api/projects", { by: ben, body: { name: "Rowing club" } });
  await server.send("MKCOL", "/dav/home/Renovation");
  await server.put("Renovation/Kitchen plán v3.pdf");
  await server.put("Renovation/Planks.jpg");
  await server.put("Notes.md");
  await server.send("PUT", "/dav/Rowing%20club/Season%20plan%202027.xlsx", { by: ben, body: "x" });
});

for (const size of ["desktop", "phone"]) {
  test(`search finds files in all projects while typing, on a ${size}`, async ({ ben, openAs }) => {
    const page = await openAs(ben, "/", { size });
    await expect(page.getByRole("link", { name: "Notes.md" })).toBeVisible();
    if (size === "phone") await page.getByRole("button", { name: "Search everything" }).click();
    else await page.keyboard.press("/");
    const field = page.getByRole("combobox", { name: "Search everything" });
    await field.fill("2027 season");
    await expect(page.getByText("1 result")).toBeVisible();
    await expect(page.locator("mark")).toHaveText(["Season", "2027"]);
    await field.fill("plan");
    await expect(page.getByText("3 results")).toBeVisible();
    const hits = page.getByRole("option");
    await expect(hits.first(), "names that begin with it are first").toHaveText(/^Planks\.jpg/, {
      useInnerText: true,
    });
    await expect
      .poll(async () => (await page.locator("mark").allInnerTexts()).sort())
      .toEqual(["Plan", "plan", "plán"]);
    await expectAccessible(page);

    await page.getByRole("button", { name: "Photos", exact: true }).click();
    await expect(page.getByText("1 result")).toBeVisible();
    await field.press("Alt+Enter");
    await expect(page.getByRole("heading", { level: 1, name: "Renovation" })).toBeVisible();
    expectNoFaults(page);
  });
}

test("the full results are a list from which files can be deleted @gate", async ({ ben, openAs }) => {
  const page = await openAs(ben, "/search?q=plan");
  await expect(page.getByRole("heading", { level: 1, name: "Results for “plan”" })).toBeVisible();
  await expect(page.getByText("3 results")).toBeVisible();
  await page.getByRole("checkbox", { name: "Select all" }).click();
  await page.getByRole("button", { name: "Delete" }).click();
  await expect(page.getByText("No matching files or folders.")).toBeVisible();
  expectNoFaults(page);
});

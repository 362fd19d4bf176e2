// A folder that the server shows in place.

import { mkdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { expect } from "@playwright/test";
import { expectNoFaults } from "./assertions.mjs";
import { test as base } from "./fixtures.mjs";

const test = base.extend({
  serverArgs: async ({ folder }, use) => {
    await mkdir(join(folder, "archive/Trip"), { recursive: true });
    await writeFile(join(folder, "archive/Trip/plan.txt"), "north");
    await use(["--show", join(folder, "archive")]);
  },
});

test("the owner of a shown folder can share, star and copy, but is offered no edits", async ({
  server,
  folder,
  openAs,
}) => {
  // The server scans the folder in the background.
  await expect(() => server.send("HEAD", "/dav/archive/Trip/plan.txt")).toPass();
  const page = await openAs(server.admin, "/p/archive");
  const button = (name) => page.getByRole("button", { name, exact: true });

  await button("More for Trip").click();
  const share = page.getByRole("menuitem", { name: "Share" });
  await expect(share).toBeVisible();
  const commands = async () =>
    (await page.getByRole("menuitem").allInnerTexts()).map((text) => text.match(/[\w ]+/)[0].trim());
  await expect.poll(commands).toEqual(["Open", "Download", "Share", "Add star", "Copy to"]);
  await expect(button("Add")).toHaveCount(0);
  await expect(page.getByText("Read-only")).toBeVisible();

  await page.getByRole("menuitem", { name: "Copy to" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "home" }).click();
  await button("Copy here").click();
  await expect(button("Undo")).toBeVisible();

  await button("More for Trip").click();
  await share.click();
  await expect(page.getByRole("dialog").getByRole("button", { name: /Invite/ })).toBeVisible();

  await rm(join(folder, "archive/Trip"), { recursive: true });
  await expect
    .poll(async () => page.evaluate(async () => (await fetch("/dav/home/Trip/plan.txt")).text()))
    .toBe("north");
  expectNoFaults(page);
});

// A folder that the server shows in place.

import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { chooseFirstPassword } from "./household.mjs";
import { startServer } from "./server.mjs";

test("the owner of a shown folder can share, star and copy, but is offered no edits", async (t) => {
  const disk = await mkdtemp(join(tmpdir(), "larder-shown-"));
  await mkdir(join(disk, "archive/Trip"), { recursive: true });
  await writeFile(join(disk, "archive/Trip/plan.txt"), "north");
  const [server, browser] = await Promise.all([startServer("--show", join(disk, "archive")), startBrowser()]);
  t.after(() => Promise.all([server.stop(), browser.close(), rm(disk, { recursive: true })]));
  await chooseFirstPassword(server);
  const page = await browser.open(`${server.url}/p/archive`);
  await logIn(page, server.admin);
  const button = (name) => page.getByRole("button", { name, exact: true });

  await button("More for Trip").click();
  const share = page.getByRole("menuitem", { name: "Share" });
  await share.waitFor();
  const commands = await page.getByRole("menuitem").allInnerTexts();
  assert.deepEqual(
    commands.map((text) => text.match(/[\w ]+/)[0].trim()),
    ["Open", "Download", "Share", "Add star", "Copy to"],
  );
  assert.equal(await button("Add").count(), 0);
  await page.getByText("Read-only").waitFor();

  await page.getByRole("menuitem", { name: "Copy to" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "home" }).click();
  await button("Copy here").click();
  await button("Undo").waitFor();

  await button("More for Trip").click();
  await share.click();
  await page
    .getByRole("dialog")
    .getByRole("button", { name: /Invite/ })
    .waitFor();

  await rm(join(disk, "archive/Trip"), { recursive: true });
  assert.equal(await page.evaluate(async () => (await fetch("/dav/home/Trip/plan.txt")).text()), "north");
  assertNoFaults(page);
});

// Managing a device from the browser. The device is a real `larder mount`.

import { randomBytes } from "node:crypto";
import { existsSync } from "node:fs";
import { readFile, readdir, writeFile } from "node:fs/promises";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { test as base } from "./fixtures.mjs";
import { button } from "./locators.mjs";
import { requireThat } from "./prerequisites.mjs";

const here = "Available on this device";
const away = "Online-only";

const test = base.extend({
  /** A computer that has mounted `home`. */
  laptop: async ({ server, addDevice }, use) => use(await mountHome(server, await addDevice("Laptop"))),

  /** The laptop's page in the app. */
  page: async ({ openAs, anna, laptop: _laptop }, use) => {
    const page = await openAs(anna, "/devices");
    await page.getByRole("link", { name: "Laptop" }).click();
    await expect(page.getByText("Online", { exact: true })).toBeVisible();
    await use(page);
  },
});

test.use({ roles: { anna: "owner" } });

test.beforeAll(() => requireThat(existsSync("/dev/fuse"), "there is no /dev/fuse"));

test.beforeEach(async ({ server }) => {
  for (const folder of ["Trip", "Trip/Raw", "Videos"]) await server.send("MKCOL", `/dav/home/${folder}`);
  await server.put("Trip/map.bin", randomBytes(2_000_000));
  await server.put("Trip/Raw/one.bin", randomBytes(1_000_000));
  await server.put("Videos/film.bin", randomBytes(30_000_000));
  await server.put("Budget.txt", "first");
});

async function mountHome(server, device) {
  await device.begin("mount", `${server.url}/home`, device.folder);
  return device;
}

/** Returns the state of a file, or the error if the device does not know the file yet. */
const stateOf = (laptop, path) => laptop.ask("status", laptop.path(path)).then(({ state }) => state, String);
const choose = (page, folder, placement) =>
  page.getByRole("combobox", { name: `${folder} on this device` }).selectOption(placement);

test("a computer that mounts the drive appears as online", async ({ server, anna, addDevice, openAs }) => {
  const page = await openAs(anna, "/devices");
  await button(page, "Add a device").click();
  await mountHome(server, await addDevice("Laptop"));
  await expect(page.getByText("“Laptop” can now access your files")).toBeVisible();
  await page.keyboard.press("Escape");
  await expect(page.getByText("All changes sent")).toBeVisible();
  await expectAccessible(page);
  await page.getByRole("link", { name: "Laptop" }).click();
  await expect(page.getByText("Online", { exact: true })).toBeVisible();
  await expect(page.getByText(/B kept · .*B free/)).toBeVisible();
  expectNoFaults(page);
});

test("a device pins, fetches and excludes folders as set on the page", async ({ laptop, page }) => {
  await button(page, "Folders in home").click();
  await button(page, "Folders in Trip").click();
  await expect.poll(() => stateOf(laptop, "Trip/map.bin")).toBe(away);
  await choose(page, "Raw", "Excluded");
  await expect.poll(() => readdir(laptop.path("Trip"))).toEqual(["map.bin"]);
  await choose(page, "Trip", "Pinned");
  await expect(page.getByText(/\+ 3(\.0)? MB, .*B free/)).toBeVisible();
  await expect.poll(() => stateOf(laptop, "Trip/map.bin")).toBe(here);
  await expect(page.getByText("Pinned files are ready offline")).toBeVisible();
  await expect.poll(() => readdir(laptop.path("Trip")), "the choice below it stays").toEqual(["map.bin"]);
  await expectAccessible(page);

  await choose(page, "Raw", "On demand");
  await expect.poll(() => stateOf(laptop, "Trip/Raw/one.bin")).toBe(away);
  await readFile(laptop.path("Trip/Raw/one.bin"));
  await expect.poll(() => stateOf(laptop, "Trip/Raw/one.bin")).toBe(here);
  await button(page, "Free up space").click();
  await expect.poll(() => stateOf(laptop, "Trip/Raw/one.bin")).toBe(away);
  expect(await stateOf(laptop, "Trip/map.bin")).toBe(here);
  expectNoFaults(page);
});

test("a paused computer uploads nothing, and its conflict can be resolved on the page", async ({
  server,
  laptop,
  page,
}) => {
  expect(await readFile(laptop.path("Budget.txt"), "utf8")).toBe("first");
  await button(page, "Pause").click();
  await expect(page.getByText("Paused", { exact: true })).toBeVisible();
  await writeFile(laptop.path("Budget.txt"), "of the laptop");
  await expect(page.getByText(/changes? not sent yet/)).toBeVisible();
  await expect.poll(() => server.text("Budget.txt")).toBe("first");
  await server.put("Budget.txt", "of another");
  await button(page, "Resume").click();
  await expect(page.getByRole("link", { name: /Budget \(conflict from \w+ on Laptop/ })).toBeVisible();
  await expect(page.getByText(/Conflict copy:.* · Laptop/)).toBeVisible();
  await expectAccessible(page);
  await button(page, "The copy").click();
  await expect.poll(() => server.text("Budget.txt")).toBe("of the laptop");
  await expect(page.getByText("changed in two places").first()).toHaveCount(0);
  expectNoFaults(page);
});

test("a device's problem is shown with a next step until it is solved", async ({
  server,
  anna,
  addDevice,
  openAs,
}) => {
  const created = await server.send("POST", "/api/projects", { by: anna, body: { name: "Club" } });
  const project = `/api/projects/${(await created.json()).id}`;
  await server.send("PUT", "/dav/Club/minutes.txt", { by: anna, body: "first" });
  const laptop = await addDevice("Laptop");
  await laptop.begin("mount", server.url, laptop.folder);
  await expect.poll(() => readdir(laptop.path("Club")).catch(String)).toEqual(["minutes.txt"]);
  const page = await openAs(anna, "/devices");
  await expect(page.getByText("All changes sent")).toBeVisible();

  // The project is deleted while the laptop has an unsent file in it.
  await laptop.ask("pause", laptop.folder);
  await writeFile(laptop.path("Club/agenda.txt"), "unsent");
  await server.send("DELETE", project, { by: anna });
  await laptop.ask("resume", laptop.folder);
  await expect(page.getByText("A project is gone")).toBeVisible();
  await expect(page.getByText("All changes sent")).toBeHidden();

  await page.getByRole("link", { name: "Laptop" }).click();
  const problems = page.getByRole("region", { name: "Needs your attention" });
  await expect(problems).toContainText("project Club is no longer available");
  await expect(problems.getByRole("code").first()).toContainText("larder export");
  await expect(problems.getByRole("listitem")).toHaveCount(1);
  await expectAccessible(page);

  await server.send("POST", `${project}/restore`, { by: anna });
  await expect(problems).toBeHidden();
  await expect(page.getByText("All changes sent")).toBeVisible();
  await expect(() => server.send("GET", "/dav/Club/agenda.txt", { by: anna })).toPass();
  // The page polls the project's transfers until it learns of the deletion.
  expectNoFaults(page, { except: /404/ });
});

test("a device's speed can be limited, and a fetch paused, resumed and canceled", async ({
  laptop,
  page,
}) => {
  await page.getByLabel("Download limit").fill("0.2");
  await page.getByLabel("Download limit").blur();
  await expect.poll(async () => (await laptop.ask("limit", laptop.path(""))).down).not.toBe("off");
  await laptop.ask("limit", laptop.path(""), "--up", "3MB/s");
  await expect(async () => {
    await page.reload();
    await expect(page.getByLabel("Upload limit")).toHaveValue("3", { timeout: 2000 });
  }).toPass();
  const video = laptop.path("Videos/film.bin");
  const fetchState = async () => (await laptop.ask("status", video)).fetches[0].state;
  // Without the limit, the transfer would finish before the page shows it.
  await laptop.ask("fetch", video);
  await button(page, "Pause: home/Videos/film.bin").click();
  await expect.poll(fetchState).toBe("paused");
  await button(page, "Resume: home/Videos/film.bin").click();
  await expect.poll(fetchState).toBe("active");
  await expectAccessible(page);
  await button(page, "Cancel: home/Videos/film.bin").click();
  await expect.poll(fetchState).toBe("cancelled");
  await expect(page.getByText("Nothing at the moment.")).toBeVisible();
  expectNoFaults(page);
});

test("an upload shows its progress, and can be paused singly and with its folder", async ({
  laptop,
  page,
}) => {
  await laptop.ask("limit", laptop.folder, "--up", "300KiB/s");
  await writeFile(laptop.path("Trip/Raw/clip.bin"), randomBytes(30_000_000));
  const clip = "home/Trip/Raw/clip.bin";
  const uploadState = async () => (await laptop.ask("transfers", laptop.folder)).up.state;
  const card = page.getByRole("region", { name: "Transfers" });
  await expect(card).toContainText("1 file to upload");
  await expect(card).toContainText(/Upload · Saved · .* of 30 MB · .*B\/s · .* left/);
  await expect(button(page, `Cancel: ${clip}`), "the device has the only copy").toHaveCount(0);

  await button(page, `Pause: ${clip}`).press("Enter");
  await expect(button(page, `Resume: ${clip}`)).toBeFocused();
  expect(await uploadState()).toBe("paused");
  await page.keyboard.press("Enter");
  await expect.poll(uploadState).toBe("active");

  await button(page, `Pause a folder: ${clip}`).click();
  await page.getByRole("menuitem", { name: "Pause everything in “Trip”" }).click();
  await expect.poll(uploadState).toBe("paused");
  await expectAccessible(page);
  await button(page, "Resume: home/Trip").click();
  await laptop.ask("limit", laptop.folder, "--up", "off");
  await expect(card).toContainText("Nothing at the moment.");
  await expect(page.getByText("All changes sent")).toBeVisible();
  expectNoFaults(page);
});

test("a client's download can be paused and canceled", async ({ server, anna, page }) => {
  const json = async (...request) => (await server.send(...request)).json();
  const body = { file_path: "Videos/film.bin" };
  const { id } = await json("POST", "/api/projects/home/files/download", { by: anna, body });
  const status = async () => (await json("GET", `/api/projects/home/transfers/${id}`, { by: anna })).status;
  await page.getByRole("link", { name: "Devices" }).first().click();
  await button(page, "Pause: Videos/film.bin").click();
  await expect.poll(status).toBe("paused");
  await button(page, "Cancel: Videos/film.bin").click();
  await expect.poll(status).toBe("cancelled");
  expectNoFaults(page);
});

test("lists show which computer pins a file, and which one must be online", async ({
  server,
  laptop,
  addDevice,
  page,
}) => {
  await button(page, "Folders in home").click();
  await choose(page, "Trip", "Pinned");
  await expect.poll(() => stateOf(laptop, "Trip/map.bin")).toBe(here);

  const studio = await addDevice("Studio");
  await writeFile(studio.path("footage.bin"), randomBytes(1_000_000));
  await studio.ask("publish", studio.folder, "home/Footage");
  await expect.poll(() => stateOf(laptop, "Footage/footage.bin")).toBe(away);
  await page.goto(`${server.url}/p/home`);
  const kept = (name) => page.getByRole("row", { name }).getByRole("img", { name: "Pinned on Laptop" });
  await expect(kept(/Trip/)).toBeVisible();
  await expect(kept(/Videos/)).toHaveCount(0);
  await expectAccessible(page);

  await Promise.all([studio.ask("stop"), laptop.end()]);
  await page.goto(`${server.url}/devices`);
  await expect(page.getByText(/Offline, last seen/)).toHaveCount(2);
  await page.goto(`${server.url}/p/home/Footage`);
  await expect(page.getByRole("gridcell", { name: /^On Studio, last seen/ })).toBeVisible();
  expectNoFaults(page);
});

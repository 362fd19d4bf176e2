// Managing a device from the browser. The device is a real `larder mount`.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFile, readdir, writeFile } from "node:fs/promises";
import { after, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { startDevice, until } from "./device.mjs";
import { startServer } from "./server.mjs";

const here = "Available on this device";
const away = "Online-only";

let server, browser, anna, laptop, studio, page;
before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  anna = await server.addUser("anna", "owner");
  for (const folder of ["Trip", "Trip/Raw", "Videos"]) await server.send("MKCOL", `/dav/home/${folder}`);
  await server.put("Trip/map.bin", randomBytes(2_000_000));
  await server.put("Trip/Raw/one.bin", randomBytes(1_000_000));
  await server.put("Videos/film.bin", randomBytes(30_000_000));
  await server.put("Budget.txt", "first");
  page = await browser.open(`${server.url}/devices`);
  page.setDefaultTimeout(60_000);
  await logIn(page, anna);
});
after(async () => {
  await Promise.all([laptop?.stop(), studio?.stop(), browser?.close()]);
  await server?.stop();
});

const stateOf = async (path) => (await laptop.ask("status", laptop.path(path))).state;
const button = (name) => page.getByRole("button", { name, exact: true });
const choose = (folder, placement) =>
  page.getByRole("combobox", { name: `${folder} on this device` }).selectOption(placement);
const content = async (path) => (await server.send("GET", `/dav/home/${path}`)).text();

test("a computer that mounts the drive appears as online", async () => {
  await button("Add a device").click();
  laptop = await startDevice(server, anna, "Laptop");
  await laptop.begin("mount", `${server.url}/home`, laptop.folder);
  await page.getByText("“Laptop” can now access your files").waitFor();
  await page.keyboard.press("Escape");
  await page.getByText("All changes sent").waitFor();
  await assertAccessible(page);
  await page.getByRole("link", { name: "Laptop" }).click();
  await page.getByText("Online", { exact: true }).waitFor();
  await page.getByText(/B kept · .*B free/).waitFor();
});

test("a device pins, fetches and excludes folders as set on the page", async () => {
  await button("Folders in home").click();
  await button("Folders in Trip").click();
  assert.equal(await stateOf("Trip/map.bin"), away);
  await choose("Raw", "Hidden");
  await until(() => readdir(laptop.path("Trip")), ["map.bin"]);
  await choose("Trip", "Always keep");
  await page.getByText(/\+ 3(\.0)? MB, .*B free/).waitFor();
  await until(() => stateOf("Trip/map.bin"), here);
  assert.deepEqual(await readdir(laptop.path("Trip")), ["map.bin"], "the choice below it stays");
  await assertAccessible(page);

  await choose("Raw", "When opened");
  await until(() => stateOf("Trip/Raw/one.bin"), away);
  await readFile(laptop.path("Trip/Raw/one.bin"));
  assert.equal(await stateOf("Trip/Raw/one.bin"), here);
  await button("Free up space").click();
  await until(() => stateOf("Trip/Raw/one.bin"), away);
  assert.equal(await stateOf("Trip/map.bin"), here);
});

test("a paused computer uploads nothing, and its conflict can be resolved on the page", async () => {
  await button("Pause").click();
  await page.getByText("Paused", { exact: true }).waitFor();
  await writeFile(laptop.path("Budget.txt"), "of the laptop");
  await page.getByText(/changes? not sent yet/).waitFor();
  assert.equal(await content("Budget.txt"), "first");
  await server.put("Budget.txt", "of another");
  await button("Resume").click();
  await page.getByRole("link", { name: /Budget \(conflict from Laptop/ }).waitFor();
  await assertAccessible(page);
  await button("This device’s").click();
  await until(() => content("Budget.txt"), "of the laptop");
  await page.getByText("changed in two places").first().waitFor({ state: "detached" });
});

test("a device's speed can be limited, and a fetch paused, resumed and canceled", async () => {
  await page.getByLabel("Download limit").fill("0.2");
  const saved = page.waitForResponse(
    async (answer) => /limits$/.test(answer.url()) && (await answer.json()).windows.length > 0,
  );
  await button("All week").click();
  await saved;
  const video = laptop.path("Videos/film.bin");
  const fetchState = async () => (await laptop.ask("status", video)).fetches[0].state;
  // Without the limit, the transfer would finish before the page shows it.
  await laptop.ask("fetch", video);
  await button("Pause: Videos/film.bin").click();
  await until(fetchState, "paused");
  await button("Resume: Videos/film.bin").click();
  await until(fetchState, "active");
  await assertAccessible(page);
  await button("Cancel: Videos/film.bin").click();
  await until(fetchState, "cancelled");
  await page.getByText("Nothing at the moment.").waitFor();
});

test("a client's download can be paused and canceled", async () => {
  const json = async (...request) => (await server.send(...request)).json();
  const body = { file_path: "Videos/film.bin" };
  const { id } = await json("POST", "/api/projects/home/files/download", { by: anna, body });
  const status = async () => (await json("GET", `/api/projects/home/transfers/${id}`, { by: anna })).status;
  await page.getByRole("link", { name: "Devices" }).first().click();
  await button("Pause: Videos/film.bin").click();
  await until(status, "paused");
  await button("Cancel: Videos/film.bin").click();
  await until(status, "cancelled");
});

test("lists show which computer pins a file, and which one must be online", async () => {
  studio = await startDevice(server, anna, "Studio");
  await writeFile(studio.path("footage.bin"), randomBytes(1_000_000));
  await studio.begin("publish", studio.folder, "home/Footage");
  await until(async () => (await laptop.ask("status", laptop.path("Footage/footage.bin"))).state, away);
  await page.goto(`${server.url}/p/home`);
  const kept = (name) => page.getByRole("row", { name }).getByRole("img", { name: "Always kept on Laptop" });
  await kept(/Trip/).waitFor();
  assert.equal(await kept(/Videos/).count(), 0);
  await assertAccessible(page);

  await Promise.all([studio.end(), laptop.end()]);
  await page.goto(`${server.url}/devices`);
  await until(() => page.getByText(/Offline, last seen/).count(), 2);
  await page.goto(`${server.url}/p/home/Footage`);
  await page.getByRole("gridcell", { name: /^On Studio, last seen/ }).waitFor();
  assertNoFaults(page);
});

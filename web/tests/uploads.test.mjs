// Uploading and downloading files and folders, using real drag and drop.

import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdir, readFile, readdir, stat, utimes, writeFile } from "node:fs/promises";
import { dirname, join, relative } from "node:path";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults, expectUploadPanel, recordUploadPanel } from "./assertions.mjs";
import { dropOn, holdRequests, logIn, routeFirst } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";
import { requirePrograms } from "./prerequisites.mjs";
import { isScaledUp } from "./server.mjs";

const largeBytes = 24 << 20;

const test = base.extend({
  /** Opens a folder as Anna. The page records its upload requests in `page.sent`. */
  openFolder: ({ anna, open }, use) =>
    use(async (address = "/", options = {}) => {
      const page = await open(address, options);
      page.on("dialog", (dialog) => dialog.accept());
      page.sent = [];
      page.on("request", (request) => /\/api\/tus|\/changes$/.test(request.url()) && page.sent.push(request));
      await logIn(page, anna);
      await expect(page.getByRole("button", { name: "Add", exact: true })).toBeVisible();
      await recordUploadPanel(page);
      return page;
    }),

  /** Compares a local folder with the server's. It does not retry, because a finished upload must be readable. */
  expectUploaded: ({ server, folder }, use) =>
    use(async (path) => {
      for (const entry of await readdir(join(folder, path), { recursive: true, withFileTypes: true })) {
        const own = join(entry.parentPath, entry.name);
        const there = `/api/projects/home/files/${encodeURI(relative(folder, own))}`;
        const described = await server.json(`${there}?meta`);
        expect(described.type, own).toBe(entry.isDirectory() ? "folder" : "file");
        if (entry.isDirectory()) continue;
        const content = Buffer.from(await (await server.send("GET", there)).arrayBuffer());
        expect(content.equals(await readFile(own)), `${own} has another content`).toBe(true);
        expect(Date.parse(described.modified_at), own).toBe(Math.floor((await stat(own)).mtimeMs));
      }
    }),
});

test.use({ serverArgs: ["--trusted-proxy", "127.0.0.1"] });

async function write(folder, path, content) {
  await mkdir(dirname(join(folder, path)), { recursive: true });
  await writeFile(join(folder, path), content);
}

/** Returns how many small files an upload request carries. */
function filesOf(request) {
  if (!request.url().endsWith("/changes")) return 1;
  return request.postDataJSON().deltas.filter(({ op }) => op === "add").length;
}

/** Answers the first lookup of `path` as if the file did not exist yet. */
function hideOnce(page, path) {
  let wasAsked = false;
  return page.route("**/entries/lookup", async (route) => {
    if (wasAsked || !route.request().postDataJSON().paths.includes(path)) return route.continue();
    wasAsked = true;
    const { items } = await (await route.fetch()).json();
    await route.fulfill({ json: { items: items.map((item) => (item?.path === path ? null : item)) } });
  });
}

/** Returns how many small files a page has uploaded. */
function filesSent(page) {
  return page.sent.reduce((sum, request) => sum + filesOf(request), 0);
}

const drop = (folder, page, path) => dropOn(page, join(folder, path));
const panel = (page) => page.getByRole("region", { name: "Uploads" });

/** Limits a page's upload rate, in bytes per second. Returns a function that removes the limit. */
async function throttle(page, speed) {
  const cdp = await page.context().newCDPSession(page);
  const limits = { offline: false, latency: 0, downloadThroughput: -1, uploadThroughput: speed };
  await cdp.send("Network.emulateNetworkConditions", limits);
  return () => cdp.send("Network.emulateNetworkConditions", { ...limits, uploadThroughput: -1 });
}

test("a dropped folder is uploaded intact, and only once @gate", async ({
  server,
  folder,
  openFolder,
  expectUploaded,
}) => {
  for (let at = 0; at < 60; at++) await write(folder, `Trip/day ${at % 7}/ä ${at}.txt`, `${at}\n`.repeat(at));
  await write(folder, "Trip/film.mp4", randomBytes(largeBytes));
  await mkdir(join(folder, "Trip/empty/inner"), { recursive: true });
  await utimes(join(folder, "Trip/day 1/ä 1.txt"), 1e9, 1e9 + 0.25);
  const page = await openFolder();
  await drop(folder, page, "Trip");
  await expectUploadPanel(page, { title: "Added 62 files", canPause: false });
  await expect(page.getByRole("link", { name: "Trip" })).toBeVisible();
  await expectUploaded("Trip");

  // Another client wrote this file, so only its content shows that it is identical.
  await server.put("Trip/day 2/ä 2.txt", await readFile(join(folder, "Trip/day 2/ä 2.txt")));
  page.sent.length = 0;
  await drop(folder, page, "Trip");
  await expectUploadPanel(page, {
    title: "Nothing new to add",
    text: expect.stringContaining("Already here, 0 B sent"),
  });
  expect(page.sent).toHaveLength(0);
  expectNoFaults(page);
});

test("a single prompt covers all files that already exist @gate", async ({
  server,
  folder,
  openFolder,
  expectUploaded,
}) => {
  await server.send("MKCOL", "/dav/home/Plans");
  for (const name of ["a", "b", "c"]) {
    await server.put(`Plans/${name}.txt`, "old");
    await write(folder, `Plans/${name}.txt`, `new ${name}`);
  }
  await write(folder, "Plans/d.txt", "only here");
  const page = await openFolder();
  const question = page.getByRole("dialog", { name: "3 files already exist" });
  await drop(folder, page, "Plans");
  await expect(question).toBeVisible();
  await expectAccessible(page);
  await question.getByRole("button", { name: "Keep both" }).click();
  await expectUploadPanel(page, { title: "Added 4 files" });
  await expect.poll(() => server.text("Plans/a.txt")).toBe("old");
  await expect.poll(() => server.text("Plans/a (2).txt")).toBe("new a");
  await expect.poll(() => server.text("Plans/d.txt")).toBe("only here");

  await drop(folder, page, "Plans");
  await expect(question).toBeVisible();
  // The first choice has the focus.
  await page.keyboard.press("Enter");
  await expect(question).toHaveCount(0);
  await expectUploadPanel(page, { title: "Added 3 files" });
  await expectUploaded("Plans");
  const versions = async () => (await server.json("/api/projects/home/versions?path=Plans/a.txt")).items;
  await expect.poll(versions, "the replaced file is a version").toHaveLength(2);
  expectNoFaults(page);
});

test("a name that another client takes during the upload triggers a prompt", async ({
  server,
  folder,
  openFolder,
}) => {
  await server.put("race.txt", "theirs");
  await write(folder, "race.txt", "mine");
  const page = await openFolder("/", { hasWorker: false });
  await hideOnce(page, "race.txt");
  await drop(folder, page, "race.txt");
  const question = page.getByRole("dialog", { name: "1 file already exists" });
  await question.getByRole("button", { name: "Skip all" }).click();
  await expectUploadPanel(page, { title: "Nothing new to add" });
  await expect.poll(() => server.text("race.txt")).toBe("theirs");
});

test("tiny files share requests, and a rejected one does not block the others", async ({
  server,
  folder,
  openFolder,
  expectUploaded,
}) => {
  const paths = Array.from({ length: 100 }, (_, at) => `tiny ${at}.txt`);
  for (const path of paths) await write(folder, `Tiny/${path}`, randomBytes(500));
  await server.send("MKCOL", "/dav/home/Tiny");
  await server.put("Tiny/tiny 50.txt", "theirs");
  const page = await openFolder("/p/home/Tiny", { hasWorker: false });
  await hideOnce(page, "Tiny/tiny 50.txt");
  await page.getByRole("button", { name: "Add", exact: true }).click();
  const choose = page.getByRole("menuitem", { name: "Add files" });
  const [chooser] = await Promise.all([page.waitForEvent("filechooser"), choose.click()]);
  await chooser.setFiles(paths.map((path) => join(folder, "Tiny", path)));
  const question = page.getByRole("dialog", { name: "1 file already exists" });
  await expect(question).toBeVisible();
  await expect.poll(() => server.text("Tiny/tiny%2050.txt")).toBe("theirs");
  await page.keyboard.press("Enter");
  await expectUploadPanel(page, { title: "Added 100 files" });
  await expectUploaded("Tiny");
  expect(page.sent.length).toBeLessThan(25);
});

/** Drops a folder with files of all sizes, and holds them back once their folders exist. */
async function dropAndHold(folder, page, server) {
  await write(folder, "Trip/Day/film.mp4", randomBytes(largeBytes));
  await write(folder, "Trip/Day/photo.jpg", randomBytes(100_000));
  for (const name of ["a", "b"]) await write(folder, `Trip/Day/${name}.txt`, name);
  const release = await holdRequests(page, /\/api\/tus/);
  const released = Promise.withResolvers();
  await page.route("**/changes", async (route) => {
    if (filesOf(route.request()) > 0) await released.promise;
    await route.fallback();
  });
  const isSending = page.waitForRequest(/\/api\/tus/);
  await drop(folder, page, "Trip");
  await isSending;
  expect(await namesIn(server, "home", "Trip/Day")).toEqual([]);
  return () => (release(), released.resolve());
}

async function namesIn(server, project, path = "") {
  const { items } = await server.json(`/api/projects/${project}/entries?path=${path}`);
  return items.map(({ name }) => name);
}

test("uploads follow a folder that is renamed", async ({ server, folder, openFolder }) => {
  const page = await openFolder("/", { hasWorker: false, hasEvents: false });
  const release = await dropAndHold(folder, page, server);
  await server.change([{ op: "rename", path: "Trip", to: "Italy" }]);
  release();
  await expectUploadPanel(page, { title: "Added 4 files" });
  expect(await namesIn(server, "home")).toEqual(["Italy"]);
  expect(await namesIn(server, "home", "Italy/Day")).toHaveLength(4);
});

test("uploads never recreate a folder that has left the project @gate", async ({
  server,
  anna,
  folder,
  openFolder,
}) => {
  const page = await openFolder("/", { hasWorker: false, hasEvents: false });
  async function expectRejected() {
    await expect(panel(page).getByText("The folder was moved or deleted.")).toHaveCount(3);
    await expect(panel(page).getByText("1 more")).toBeVisible();
    expect(await namesIn(server, "home")).toEqual([]);
  }
  const release = await dropAndHold(folder, page, server);
  await server.change([{ op: "rename", path: "Trip", to: "Trip", to_project: "private" }], anna);
  release();
  await expectRejected();
  await panel(page).getByRole("button", { name: "Try again" }).click();
  await expectRejected();

  await page.reload();
  await recordUploadPanel(page);
  await panel(page).getByRole("button", { name: "Continue" }).click();
  await expectRejected();

  const body = { deltas: [{ op: "undo_move", path: "Trip" }] };
  await server.send("POST", "/api/projects/private/changes", { by: anna, body });
  await panel(page).getByRole("button", { name: "Try again" }).click();
  await expectUploadPanel(page, { title: "Added 4 files" });
  expect(await namesIn(server, "home", "Trip/Day")).toHaveLength(4);
});

test("uploads survive a reload, an expired session and a lost connection", async ({
  server,
  anna,
  folder,
  openFolder,
  expectUploaded,
}) => {
  await write(folder, "Film/film.mp4", randomBytes(largeBytes));
  const page = await openFolder("/", { hasWorker: false });
  const unthrottle = await throttle(page, 1 << 20);
  await drop(folder, page, "Film");
  const bar = panel(page).getByRole("progressbar", { name: "film.mp4" });
  const isBeyond = (part) =>
    page.waitForFunction((part) => {
      const bar = document.querySelector(".panel li progress");
      return bar && bar.value > bar.max * part;
    }, part);
  await expect(bar).toBeVisible();
  await isBeyond(0.2);
  await page.reload();
  await recordUploadPanel(page);
  await expect(panel(page).getByText("1 upload was interrupted")).toBeVisible();

  page.sent.length = 0;
  await page.getByRole("button", { name: "Continue" }).click();
  await isBeyond(0.3);
  const offsets = () => page.sent.map((request) => Number(request.headers()["upload-offset"] ?? 0));
  await expect.poll(() => Math.max(...offsets()), "the upload resumes where it stopped").toBeGreaterThan(0);
  await page.getByRole("button", { name: "Pause" }).click();
  await expect(panel(page).getByText("Paused")).toBeVisible();
  // Revoke the session only after the click, or a background request could replace the page with the login.
  let revoked;
  async function revokeAndReset(route) {
    await (revoked ??= server.send("DELETE", "/api/auth/sessions", { by: anna }));
    await route.abort("connectionreset");
  }
  await routeFirst(page, "**/api/tus/**", revokeAndReset, 2);
  await page.getByRole("button", { name: "Resume" }).click();
  await logIn(page, anna);
  await isBeyond(0.5);

  await unthrottle();
  await expectUploadPanel(page, { title: "Added 1 file" });
  await expectUploaded("Film");
});

test("an upload that was interrupted in version 0.1.0 continues", async ({
  folder,
  openFolder,
  expectUploaded,
}) => {
  await write(folder, "Film/Day/film.mp4", randomBytes(100_000));
  const page = await openFolder("/", { hasWorker: false });
  await page.route("**/api/tus*", (route) => route.abort());
  await drop(folder, page, "Film");
  await expect.poll(() => rewriteAsFirstRelease(page)).toBe(1);
  // The running upload would store its batch again.
  await page.reload();
  await expect(panel(page).getByText("1 upload was interrupted")).toBeVisible();
  await page.unroute("**/api/tus*");
  expect(await rewriteAsFirstRelease(page)).toBe(1);

  await page.reload();
  await recordUploadPanel(page);
  await page.getByRole("button", { name: "Continue" }).click();
  await expectUploadPanel(page, { title: "Added 1 file" });
  await expectUploaded("Film");
});

/** Leaves only the fields of version 0.1.0 in the stored batches, and returns how many files those have left. */
function rewriteAsFirstRelease(page) {
  return page.evaluate(async () => {
    const result = (request) => new Promise((resolve) => (request.onsuccess = () => resolve(request.result)));
    const database = await result(indexedDB.open("uploads", 1));
    const store = database.transaction("left", "readwrite").objectStore("left");
    let files = 0;
    for (const { id, target, names, handles, count, user, tab, seen } of await result(store.getAll())) {
      const { project, path, name } = target;
      await result(
        store.put({ id, target: { project, path, name }, names, handles, count, user, tab, seen }),
      );
      files += count;
    }
    database.close();
    return files;
  });
}

test("a session that expires during an upload does not trigger the browser's login prompt", async ({
  server,
  anna,
  folder,
  openFolder,
  expectUploaded,
}) => {
  await write(folder, "Talk/talk.mp4", randomBytes(largeBytes));
  const page = await openFolder(server.url.replace("127.0.0.1", "drive.test"));
  // For a `Basic` challenge, a headed browser would show its own password prompt.
  const challenges = [];
  page.on(
    "response",
    (answer) => answer.status() === 401 && challenges.push(answer.headers()["www-authenticate"]),
  );
  const unthrottle = await throttle(page, 256 << 10);
  await drop(folder, page, "Talk");
  await page.waitForFunction(() => document.querySelector(".panel li progress")?.value > 0);
  await server.send("DELETE", "/api/auth/sessions", { by: anna });
  await unthrottle();
  await page.getByLabel("Password").fill(anna.password);
  await page.evaluate(
    () => new Promise((onerror) => Object.assign(new Image(), { onerror, src: "/api/me" })),
  );
  await page.getByRole("button", { name: "Log in" }).click();
  await expectUploadPanel(page, { title: "Added 1 file" });
  await expectUploaded("Talk");
  expect([...new Set(challenges)]).toEqual(['Session realm="Larder"']);
});

test("dropping a folder again after a crash uploads only the rest", async ({
  server,
  folder,
  openFolder,
  expectUploaded,
}) => {
  const count = isScaledUp ? 2000 : 360;
  for (let at = 0; at < count; at++) await write(folder, `Archive/${at % 40}/${at}.bin`, randomBytes(4000));
  const first = await openFolder("/", { hasWorker: false });
  await throttle(first, 200_000);
  // The last request is never answered, so the upload cannot finish before the crash.
  // `filesSent` cannot identify it, because it may already include the requests after this one.
  let filesRouted = 0;
  await first.route(/\/api\/tus|\/changes$/, async (route) => {
    filesRouted += filesOf(route.request());
    if (filesRouted < count) await route.continue();
  });
  await drop(folder, first, "Archive");
  const countArrived = async () => (await server.json("/api/search?q=.bin&limit=1000")).items.length;
  await expect.poll(() => filesRouted).toBeGreaterThan(count / 3);
  await expect.poll(countArrived).toBeGreaterThan(0);
  const cdp = await first.context().newCDPSession(first);
  cdp.send("Page.crash").catch(() => {});
  await first.waitForEvent("crash");
  await first.context().close();
  const arrived = await countArrived();
  expect(arrived).toBeLessThan(count);

  const page = await openFolder();
  await drop(folder, page, "Archive");
  await expectUploadPanel(page, { title: expect.stringMatching(/^Added/) });
  expect(filesSent(page)).toBeLessThanOrEqual(count - arrived);
  await expectUploaded("Archive");
});

test("files and folders are downloaded together as an archive @gate", async ({
  server,
  folder,
  openFolder,
}) => {
  requirePrograms("unzip");
  await server.send("MKCOL", "/dav/home/Notes");
  await server.put("Notes/one.txt");
  await server.put("Notes/two.txt");
  await server.put("three.txt");
  const page = await openFolder();
  const download = async (start) => {
    const [download] = await Promise.all([page.waitForEvent("download"), start()]);
    const path = join(folder, download.suggestedFilename());
    await download.saveAs(path);
    return path;
  };
  const names = (archive) => execFileSync("unzip", ["-Z1", archive], { encoding: "utf8" }).trim().split("\n");

  await page.getByRole("checkbox", { name: "Select Notes" }).click();
  await page.getByRole("checkbox", { name: "Select three.txt" }).click();
  const both = await download(() => page.getByRole("button", { name: "Download" }).click());
  expect(names(both)).toEqual(["Notes/", "Notes/one.txt", "Notes/two.txt", "three.txt"]);

  await page.getByRole("button", { name: "Clear selection" }).click();
  await page.getByRole("link", { name: "Notes" }).click({ button: "right" });
  const one = await download(() => page.getByRole("menuitem", { name: "Download" }).click());
  expect(one.endsWith("/Notes.zip"), one).toBe(true);
  expect(names(one)).toEqual(["one.txt", "two.txt"]);
  expectNoFaults(page);
});

// Uploading and downloading files and folders, using real drag and drop.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdir, mkdtemp, readFile, readdir, rm, stat, utimes, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join, relative } from "node:path";
import { after, before, test } from "node:test";
import { randomBytes } from "node:crypto";
import { assertAccessible, assertNoFaults, dropOn, logIn, routeFirst, startBrowser } from "./browser.mjs";
import { isScaledUp, startServer } from "./server.mjs";

const largeBytes = 24 << 20;
let server, browser, folder, anna;

before(async () => {
  [server, browser, folder] = await Promise.all([
    startServer("--trusted-proxy", "127.0.0.1"),
    startBrowser(),
    mkdtemp(join(tmpdir(), "larder-uploads-")),
  ]);
  anna = await server.addUser("anna");
});
after(async () => {
  await browser?.close();
  await server?.stop();
  await rm(folder, { recursive: true, force: true });
});

async function write(path, content) {
  await mkdir(dirname(join(folder, path)), { recursive: true });
  await writeFile(join(folder, path), content);
}

async function open(url = server.url) {
  const page = await browser.open(url);
  // A busy machine can take seconds per file.
  page.setDefaultTimeout(60_000);
  page.on("dialog", (dialog) => dialog.accept());
  page.sent = [];
  page.on("request", (request) => /\/api\/tus|\/changes$/.test(request.url()) && page.sent.push(request));
  await logIn(page, anna);
  await page.getByRole("button", { name: "Add", exact: true }).waitFor();
  return page;
}

/** Returns how many small files a page has uploaded. One request may carry several. */
function filesSent(page) {
  const filesOf = (request) =>
    request.url().endsWith("/changes") ? request.postDataJSON().deltas.length : 1;
  return page.sent.reduce((sum, request) => sum + filesOf(request), 0);
}

const drop = (page, path) => dropOn(page, join(folder, path));
const panel = (page) => page.getByRole("region", { name: "Uploads" });
const heading = (page, text) => panel(page).getByRole("heading", { name: text });

/** Limits a page's upload rate, in bytes per second. Returns a function that removes the limit. */
async function throttle(page, speed) {
  const cdp = await page.context().newCDPSession(page);
  const limits = { offline: false, latency: 0, downloadThroughput: -1, uploadThroughput: speed };
  await cdp.send("Network.emulateNetworkConditions", limits);
  return () => cdp.send("Network.emulateNetworkConditions", { ...limits, uploadThroughput: -1 });
}

async function assertSame(path) {
  for (const entry of await readdir(join(folder, path), { recursive: true, withFileTypes: true })) {
    const own = join(entry.parentPath, entry.name);
    const there = `/api/projects/home/files/${encodeURI(relative(folder, own))}`;
    const described = await (await server.send("GET", `${there}?meta`)).json();
    assert.equal(described.type, entry.isDirectory() ? "folder" : "file", own);
    if (entry.isDirectory()) continue;
    const content = Buffer.from(await (await server.send("GET", there)).arrayBuffer());
    assert.ok(content.equals(await readFile(own)), `${own} has another content`);
    assert.equal(Date.parse(described.modified_at), Math.floor((await stat(own)).mtimeMs), own);
  }
}

test("a dropped folder is uploaded intact, and only once", async () => {
  for (let at = 0; at < 60; at++) await write(`Trip/day ${at % 7}/ä ${at}.txt`, `${at}\n`.repeat(at));
  await write("Trip/film.mp4", randomBytes(largeBytes));
  await mkdir(join(folder, "Trip/empty/inner"), { recursive: true });
  await utimes(join(folder, "Trip/day 1/ä 1.txt"), 1e9, 1e9 + 0.25);
  const page = await open();
  await drop(page, "Trip");
  await heading(page, "Added 62 files").waitFor();
  assert.equal(await panel(page).getByRole("button", { name: "Pause" }).count(), 0);
  await page.getByRole("link", { name: "Trip" }).waitFor();
  await assertSame("Trip");

  // Another client wrote this file, so only its content shows that it is identical.
  await server.put("Trip/day 2/ä 2.txt", await readFile(join(folder, "Trip/day 2/ä 2.txt")));
  page.sent.length = 0;
  await drop(page, "Trip");
  await panel(page).getByText("Already here, 0 B sent").waitFor();
  await heading(page, "Nothing new to add").waitFor();
  assert.equal(page.sent.length, 0);
  assertNoFaults(page);
  await page.close();
});

test("a single prompt covers all files that already exist", async () => {
  for (const name of ["a", "b", "c"]) {
    await server.put(`Plans/${name}.txt`, "old").catch(async () => {
      await server.send("MKCOL", "/dav/home/Plans");
      await server.put(`Plans/${name}.txt`, "old");
    });
    await write(`Plans/${name}.txt`, `new ${name}`);
  }
  await write("Plans/d.txt", "only here");
  const page = await open();
  const question = page.getByRole("dialog", { name: "3 files already exist" });
  await drop(page, "Plans");
  await question.waitFor();
  await assertAccessible(page);
  await question.getByRole("button", { name: "Keep both" }).click();
  await heading(page, "Added 4 files").waitFor();
  const content = async (path) => (await server.send("GET", `/dav/home/Plans/${path}`)).text();
  assert.deepEqual(await Promise.all(["a.txt", "a%20(2).txt", "d.txt"].map(content)), [
    "old",
    "new a",
    "only here",
  ]);

  await drop(page, "Plans");
  await question.waitFor();
  // The first choice has the focus.
  await page.keyboard.press("Enter");
  await question.waitFor({ state: "detached" });
  await heading(page, "Added 3 files").waitFor();
  await assertSame("Plans");
  const versions = await server.send("GET", "/api/projects/home/versions?path=Plans/a.txt");
  assert.equal((await versions.json()).items.length, 2, "the replaced file is a version");
  assertNoFaults(page);
  await page.close();
});

test("a name that another client takes during the upload triggers a prompt", async () => {
  await server.put("race.txt", "theirs");
  await write("race.txt", "mine");
  const page = await open();
  // The response from before the other file existed.
  await routeFirst(page, "**/entries/lookup", (route) => route.fulfill({ json: { items: [null] } }));
  await drop(page, "race.txt");
  const question = page.getByRole("dialog", { name: "1 file already exists" });
  await question.getByRole("button", { name: "Skip all" }).click();
  await heading(page, "Nothing new to add").waitFor();
  assert.equal(await (await server.send("GET", "/dav/home/race.txt")).text(), "theirs");
  await page.close();
});

test("tiny files share requests, and a rejected one does not block the others", async () => {
  const paths = Array.from({ length: 100 }, (_, at) => `tiny ${at}.txt`);
  for (const path of paths) await write(`Tiny/${path}`, randomBytes(500));
  await server.send("MKCOL", "/dav/home/Tiny");
  await server.put("Tiny/tiny 50.txt", "theirs");
  const page = await open();
  await page.goto(`${server.url}/p/home/Tiny`);
  // The first response about each file is from before the other file existed.
  const asked = new Set();
  await page.route("**/entries/lookup", (route) => {
    const some = route.request().postDataJSON().paths;
    if (some.some((path) => asked.has(path))) return route.continue();
    some.forEach((path) => asked.add(path));
    return route.fulfill({ json: { items: some.map(() => null) } });
  });
  await page.getByRole("button", { name: "Add", exact: true }).click();
  const choose = page.getByRole("menuitem", { name: "Add files" });
  const [chooser] = await Promise.all([page.waitForEvent("filechooser"), choose.click()]);
  await chooser.setFiles(paths.map((path) => join(folder, "Tiny", path)));
  const question = page.getByRole("dialog", { name: "1 file already exists" });
  await question.waitFor();
  assert.equal(await (await server.send("GET", "/dav/home/Tiny/tiny%2050.txt")).text(), "theirs");
  await page.keyboard.press("Enter");
  await heading(page, "Added 100 files").waitFor();
  await assertSame("Tiny");
  assert.ok(page.sent.length < 25, `${page.sent.length} requests`);
  await page.close();
});

test("uploads survive a reload, an expired session and a lost connection", async () => {
  await write("Film/film.mp4", randomBytes(largeBytes));
  const page = await open();
  await throttle(page, 4 << 20);
  await drop(page, "Film");
  const bar = panel(page).getByRole("progressbar", { name: "film.mp4" });
  const isBeyond = (part) =>
    page.waitForFunction((part) => {
      const bar = document.querySelector(".panel li progress");
      return bar && bar.value > bar.max * part;
    }, part);
  await bar.waitFor();
  await isBeyond(0.2);
  await page.reload();
  await panel(page).getByText("1 upload was interrupted").waitFor();

  page.sent.length = 0;
  await page.getByRole("button", { name: "Continue" }).click();
  await isBeyond(0.3);
  const offsets = page.sent.map((request) => Number(request.headers()["upload-offset"] ?? 0));
  assert.ok(
    offsets.some((offset) => offset > 0),
    "the upload resumes where it stopped",
  );
  await page.getByRole("button", { name: "Pause" }).click();
  await panel(page).getByText("Paused").waitFor();
  // Revoke the session only after the click, or a background request could open the dialog over the button.
  let revoked;
  async function revokeAndReset(route) {
    await (revoked ??= server.send("DELETE", "/api/auth/sessions", { by: anna }));
    await route.abort("connectionreset");
  }
  await routeFirst(page, "**/api/tus/**", revokeAndReset, 2);
  await page.getByRole("button", { name: "Resume" }).click();
  const again = page.getByRole("dialog", { name: "Log in" });
  await again.getByLabel("Password").fill(anna.password);
  await again.getByRole("button", { name: "Log in" }).click();
  await isBeyond(0.5);

  await heading(page, "Added 1 file").waitFor();
  await assertSame("Film");
  await page.close();
});

test("a session that expires during an upload does not trigger the browser's login prompt", async () => {
  await write("Talk/talk.mp4", randomBytes(largeBytes));
  const page = await open(server.url.replace("127.0.0.1", "drive.test"));
  // For a `Basic` challenge, a headed browser would show its own password prompt.
  const challenges = [];
  page.on(
    "response",
    (answer) => answer.status() === 401 && challenges.push(answer.headers()["www-authenticate"]),
  );
  const unthrottle = await throttle(page, 256 << 10);
  await drop(page, "Talk");
  await page.waitForFunction(() => document.querySelector(".panel li progress")?.value > 0);
  await server.send("DELETE", "/api/auth/sessions", { by: anna });
  await unthrottle();
  const again = page.getByRole("dialog", { name: "Log in" });
  await again.getByLabel("Password").fill(anna.password);
  await page.evaluate(
    () => new Promise((onerror) => Object.assign(new Image(), { onerror, src: "/api/me" })),
  );
  await again.getByRole("button", { name: "Log in" }).click();
  await heading(page, "Added 1 file").waitFor();
  await assertSame("Talk");
  assert.deepEqual([...new Set(challenges)], ['Session realm="Larder"']);
  await page.close();
});

test("dropping a folder again after a crash uploads only the rest", async () => {
  const count = isScaledUp ? 2000 : 360;
  for (let at = 0; at < count; at++) await write(`Archive/${at % 40}/${at}.bin`, randomBytes(4000));
  const first = await open();
  await throttle(first, 200_000);
  await drop(first, "Archive");
  await first.waitForResponse(() => filesSent(first) > count / 3);
  const cdp = await first.context().newCDPSession(first);
  cdp.send("Page.crash").catch(() => {});
  await first.waitForEvent("crash");
  await first.context().close();
  const found = await (await server.send("GET", "/api/search?q=.bin&limit=1000")).json();
  const arrived = found.items.filter(({ path }) => path.startsWith("Archive/")).length;
  assert.ok(arrived > 0 && arrived < count, `${arrived} have arrived`);

  const page = await open();
  await drop(page, "Archive");
  await heading(page, /^Added/).waitFor();
  assert.ok(filesSent(page) <= count - arrived, `${filesSent(page)} were sent after ${arrived}`);
  await assertSame("Archive");
  await page.close();
});

test("files and folders are downloaded together as an archive", async () => {
  await server.send("MKCOL", "/dav/home/Notes");
  await server.put("Notes/one.txt");
  await server.put("Notes/two.txt");
  await server.put("three.txt");
  const page = await open();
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
  assert.deepEqual(names(both), ["Notes/", "Notes/one.txt", "Notes/two.txt", "three.txt"]);

  await page.getByRole("button", { name: "Clear selection" }).click();
  await page.getByRole("link", { name: "Notes" }).click({ button: "right" });
  const one = await download(() => page.getByRole("menuitem", { name: "Download" }).click());
  assert.ok(one.endsWith("/Notes.zip"), one);
  assert.deepEqual(names(one), ["one.txt", "two.txt"]);
  assertNoFaults(page);
  await page.close();
});

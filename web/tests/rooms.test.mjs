// Sending files between people in rooms, relayed by the server.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, afterEach, before, test } from "node:test";
import { promisify } from "node:util";
import {
  assertAccessible,
  assertNoFaults,
  dropOn,
  logIn,
  openPage,
  routeFirst,
  startBrowser,
} from "./browser.mjs";
import { startDevice, until } from "./device.mjs";
import { button, chooseFilesVia, hashOf, holdFrom, offer, receive } from "./rooms.mjs";
import { firstLines, isScaledUp, binary, startServer } from "./server.mjs";

const run = promisify(execFile);
const PART_BYTES = 15 * 65_536;
/** 40% of this is a whole number of parts. In the soak tier it is 300 MiB. */
const VIDEO_BYTES = (isScaledUp ? 320 : 25) * PART_BYTES;
const inTrip = {
  "a.txt": "first",
  "days/empty.txt": "",
  "days/grüße.bin": randomBytes(2_500_000),
  z: "last",
};
const note = { name: "Note.txt", mimeType: "text/plain", buffer: Buffer.from("hello") };

let server, browser, anna, folder, film, trip;

before(async () => {
  [server, browser] = await Promise.all([startServer("--trusted-proxy", "127.0.0.1"), startBrowser()]);
  anna = await server.addUser("anna", "owner");
  folder = await mkdtemp(join(tmpdir(), "larder-rooms-"));
  [film, trip] = [join(folder, "Film.bin"), join(folder, "Trip")];
  await writeFile(film, randomBytes(VIDEO_BYTES));
  await mkdir(join(trip, "days"), { recursive: true });
  for (const [path, content] of Object.entries(inTrip)) await writeFile(join(trip, path), content);
});
afterEach(() => browser.closePages());
after(() => Promise.all([browser?.close(), server?.stop(), rm(folder, { recursive: true })]));

const open = (url, options) => browser.open(url, { hasWorker: false, ...options });

/** Returns a page on which a member has opened *Rooms*. */
async function member(who = anna, url = server.url) {
  const page = await open(url);
  await logIn(page, who);
  await page.getByRole("link", { name: "Rooms" }).click();
  return page;
}

const shows = (page, text) => page.getByText(text).first().waitFor();
/** The same URL over plain HTTP, where browsers have no Web Crypto. */
const plain = (url) => url.replace("127.0.0.1", "drive.test");
const assertIsVideo = async (path) => assert.equal(await hashOf(await path), await hashOf(film));
const warnsOfLeaving = (page) =>
  page.evaluate(() => !dispatchEvent(new Event("beforeunload", { cancelable: true })));

async function assertIsTrip(path) {
  await run("diff", ["-r", trip, path]);
}

/** Runs `larder receive` as a guest, which verifies the sender's hash. Returns the folder with the files. */
async function receiveInShell(link) {
  const into = await mkdtemp(join(folder, "shell-"));
  await run(binary, ["receive", link, into], { env: { HOME: into } });
  return into;
}

/** Returns the folder into which a download was unpacked. */
async function unpacked(download) {
  const into = await mkdtemp(join(folder, "zip-"));
  await run("unzip", ["-q", await download.path(), "-d", into], {
    env: { ...process.env, LC_ALL: "C.UTF-8" },
  });
  return into;
}

test("a transfer paused at 40% resumes after both ends reload", async () => {
  const sender = await member();
  await sender.evaluate(() => {
    navigator.wakeLock.request = async () => ((window.isAwake = true), { release() {} });
  });
  const release = await holdFrom(sender, 0.4 * VIDEO_BYTES);
  const pieces = [];
  sender.on("request", (one) => one.method() === "PUT" && pieces.push(one));
  const guest = await open(await offer(sender, film));
  await shows(guest, "The server’s operator could read it");
  const download = await receive(guest);
  await shows(guest, "40 %");
  assert.ok((await warnsOfLeaving(sender)) && (await sender.evaluate(() => window.isAwake)));
  assert.match(pieces[0].headers()["content-digest"], /^sha-256=:.{44}:$/);
  await button(guest, "Pause").click();
  await shows(sender, "Paused");
  for (const page of [guest, sender]) await assertAccessible(page);
  await guest.reload();
  await shows(guest, "40 %");
  const link = sender.url();
  sender.once("dialog", (question) => question.accept());
  await sender.goto("about:blank");
  release();
  pieces.length = 0;
  await button(guest, "Resume").click();
  await shows(guest, "Waiting for anna");
  await sender.goto(link);
  await chooseFilesVia(button(sender, "Choose it again"), film);
  await assertIsVideo(download.path());
  await shows(sender, "Delivered");
  await shows(guest, "In your downloads");
  assert.equal(pieces.length, (0.6 * VIDEO_BYTES) / PART_BYTES);
  assert.equal(await warnsOfLeaving(sender), false);
  [sender, guest].forEach(assertNoFaults);
});

test("the sender's second window points to the first, until that is closed", async () => {
  const sender = await member();
  const link = await offer(sender, note);
  const second = await openPage(sender.context(), link);
  await shows(second, "You are sending this from another window");
  const download = await receive(await open(link));
  assert.equal(await readFile(await download.path(), "utf8"), "hello");
  await sender.close();
  await button(second, "Choose it again").waitFor();
  assertNoFaults(second);
});

/** Starts a plain HTTP proxy to the server, whose connections a test can cut or stall. */
async function startProxy(t, target = server) {
  const sockets = new Set();
  const line = createServer((near) => {
    const far = connect(new URL(target.url).port, "127.0.0.1");
    for (const end of [near, far]) sockets.add(end.on("error", () => {}));
    near.pipe(far).pipe(near);
  });
  const cut = () => sockets.forEach((end) => end.destroy());
  await once(line.listen(0, "127.0.0.1"), "listening");
  t.after(() => (line.close(), cut()));
  return {
    url: `http://drive.test:${line.address().port}`,
    cut,
    hold: () => sockets.forEach((end) => end.unpipe()),
  };
}

/** Starts a server whose room timeouts are a third of the defaults. */
async function startShortTimeoutServer(t) {
  const impatient = await startServer("--trusted-proxy", "127.0.0.1", "--client-timeout", "10");
  t.after(() => impatient.stop());
  await impatient.addUser("anna", "owner");
  return impatient;
}

test("a download waits for a sender whose laptop is asleep", async (t) => {
  const server = await startShortTimeoutServer(t);
  const { url, cut, hold } = await startProxy(t, server);
  const sender = await member(anna, url);
  const release = await holdFrom(sender, 0.4 * VIDEO_BYTES);
  const guest = await open((await offer(sender, film)).replace(url, server.url));
  const download = await receive(guest);
  await shows(guest, "40 %");
  // A sleeping machine does not close its connections. It finds them broken when it wakes.
  hold();
  await guest.getByText("Waiting for anna").waitFor();
  cut();
  release();
  await assertIsVideo(download.path());
  await shows(sender, "Delivered");
});

test("a sender repeats its offer after a transfer has stalled", async (t) => {
  const sender = await member(anna, (await startShortTimeoutServer(t)).url);
  const release = await holdFrom(sender, 0.4 * VIDEO_BYTES);
  const guest = await open(await offer(sender, film));
  const download = await receive(guest);
  const isOffer = (answer) => answer.url().endsWith("/offer") && answer.request().postDataJSON().filename;
  await sender.waitForResponse(isOffer);
  release();
  const rest = await guest.request.get(download.url(), { headers: { Range: `bytes=${VIDEO_BYTES - 5}-` } });
  assert.deepEqual(await rest.body(), (await readFile(film)).subarray(-5));
});

test("a download resumes automatically after its connection is cut", async (t) => {
  const { url, cut } = await startProxy(t);
  const sender = await member(anna, url);
  const release = await holdFrom(sender, 0.4 * VIDEO_BYTES);
  const guest = await open(await offer(sender, film));
  await shows(guest, "Without HTTPS, so could others");
  const download = await receive(guest);
  await shows(guest, "40 %");
  cut();
  await shows(sender, "No connection");
  release();
  await assertIsVideo(download.path());
  await shows(sender, "Delivered");
  await shows(guest, "In your downloads");
});

test("a sender reads its file while the browser collects garbage", async () => {
  const sender = await member();
  const link = await offer(sender, film);
  const cdp = await sender.context().newCDPSession(sender);
  // Runs until the page closes. A multi-gigabyte file would trigger garbage collection on its own.
  const collect = () => void cdp.send("HeapProfiler.collectGarbage").then(collect, () => {});
  collect();
  await assertIsVideo(join(await receiveInShell(link), "Film.bin"));
});

test("a guest on a phone receives a folder with one tap", async () => {
  const sender = await member();
  // The second and last click. The first was on *Rooms*.
  const link = await offer(sender, trip, "Send a folder");
  assert.equal(await sender.locator(".room-code").textContent(), link.split("/").at(-1).replace("#", "-"));
  const phone = await open(plain(link), { size: "phone", scheme: "dark" });
  await phone.evaluate(() => addEventListener("click", ({ isTrusted }) => (window.taps += isTrusted), true));
  await phone.evaluate(() => (window.taps = 0));
  await shows(phone, "4 items · 2.5 MB · from anna");
  await assertAccessible(phone);
  const { y, height } = await button(phone, "Download as zip").boundingBox();
  assert.ok(y + height < phone.viewportSize().height, "it needs no scrolling");
  const download = await receive(phone);
  assert.equal(download.suggestedFilename(), "Trip.zip");
  await assertIsTrip(await unpacked(download));
  assert.equal(await phone.evaluate(() => window.taps), 1);
  [sender, phone].forEach(assertNoFaults);
});

test("a sender is warned about a host name that a phone may not resolve", async () => {
  const sender = await member(anna, server.url.replace("127.0.0.1", "box"));
  await offer(sender, note);
  await shows(sender, "Phones may not recognize the name “box”");
});

test("a room code can be entered from the login page using only the keyboard", async () => {
  const sender = await member();
  const [number, words] = (await offer(sender, note)).split("/").at(-1).split("#");
  const guest = await open(server.url);
  await guest.getByRole("link", { name: "Got a code?" }).press("Enter");
  const type = async (code) => (await guest.getByLabel("Code").fill(code), guest.keyboard.press("Enter"));
  await type(`${number}-apple-fox-rivver-stone`);
  await shows(guest, "“rivver” is not a valid code word");
  await type(`${number}-apple-fox-river-stone`);
  await shows(guest, "No room has this code");
  await assertAccessible(guest);
  assert.doesNotMatch(await guest.content(), /Note\.txt|anna/);
  const short = words.split("-").map((word) => word.slice(0, 4).toUpperCase());
  await type([number, ...short].join(" "));
  const started = guest.waitForEvent("download");
  await button(guest, "Download").press("Enter");
  assert.equal(await readFile(await (await started).path(), "utf8"), "hello");
  assert.equal(await guest.evaluate(() => document.activeElement.ariaLabel), "Note.txt");
});

test("a private offer is hidden from other participants, and hostile names are harmless", async () => {
  const sender = await member();
  const link = await offer(sender, note);
  const [ben, third] = [await open(link), await open(link)];
  const hostile = "<img class=xss src=x onerror=alert(1)>";
  await button(ben, "Change your name").click();
  await ben.getByLabel("Name", { exact: true }).fill(hostile);
  await button(ben, "Save").click();
  await button(third, "Decline").click();
  await shows(sender, "Declined");
  const frames = [];
  third.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => frames.push(payload)));
  await third.reload();
  await shows(third, "Declined");

  await button(sender, `Send to ${hostile}`).click();
  const secret = { ...note, name: `${hostile}secret\u202etxt.exe` };
  await chooseFilesVia(sender.getByRole("menuitem", { name: "Send files" }), secret);
  const card = ben.getByRole("article", { name: `${hostile}secret\ufffdtxt.exe` });
  const started = ben.waitForEvent("download");
  await button(card, "Download").click();
  const download = await started;
  await shows(sender, "Delivered");
  for (const asking of [third, await open(server.url)])
    assert.ok([401, 403, 404].includes((await asking.request.get(download.url())).status()));
  // This arrives after anything that the third participant could have received.
  await offer(sender, { ...note, name: "Last.txt" });
  await shows(third, "Last.txt");
  assert.doesNotMatch(frames.join(), /secret/);
  for (const page of [sender, ben, third]) assert.equal(await page.locator(".xss").count(), 0);
  [sender, ben, third].forEach(assertNoFaults);
});

test("an offer that the server has tampered with cannot be accepted", async () => {
  const sender = await member();
  await routeFirst(sender, "**/offer", (route) =>
    route.continue({ postData: route.request().postData().replace("Note.txt", "Note.exe") }),
  );
  const guest = await open(await offer(sender, note));
  await shows(guest, "This offer was modified in transit");
  assert.ok(await button(guest, "Download").isDisabled());
});

test("a file that changes during the transfer is not delivered", async () => {
  const sender = await member();
  const path = join(folder, "Draft.txt");
  await writeFile(path, "first");
  const guest = await open(await offer(sender, path));
  await rm(path);
  await button(guest, "Download").click();
  await shows(sender, "“Draft.txt” was changed or removed");
  await shows(guest, /Failed|Canceled/);
});

test("a guest drops a folder, and a member downloads it", async () => {
  const ben = await member(await server.addUser("ben"));
  await button(ben, "Open an empty room").click();
  await shows(ben, "No files yet");
  const sender = await open(plain(ben.url()));
  await shows(sender, "No files yet");
  await dropOn(sender, trip);
  await assertIsTrip(await unpacked(await receive(ben)));
  await button(sender, "Stop offering Trip").click();
  await button(sender, "Stop offering Trip").waitFor({ state: "detached" });
  assertNoFaults(ben);
});

test("a file can be left as a one-time link", async () => {
  await server.send("PUT", "/dav/private/Note.txt", { by: anna, body: "another one" });
  const sender = await member();
  await offer(sender, note);
  const isThere = (name) =>
    server.send("HEAD", `/dav/private/${name}`, { by: anna }).then(Boolean, () => false);
  await routeFirst(sender, "**/shares", (route) =>
    route.fulfill({ status: 429, json: { detail: "too many" } }),
  );
  await button(sender, "Leave it as a link").click();
  await shows(sender, /too many/i);
  assert.equal(await isThere("Note (2).txt"), false);
  assert.ok(await warnsOfLeaving(sender));
  await button(sender, "Leave it as a link").click();
  const link = await sender.locator("code").textContent();
  assert.equal(await warnsOfLeaving(sender), false);
  assert.equal(await sender.getByText("Keep this page open").count(), 0);
  const guest = await open(link);
  const started = guest.waitForEvent("download");
  await guest.getByRole("link", { name: "Download" }).click();
  assert.equal(await readFile(await (await started).path(), "utf8"), "hello");
  await until(() => Promise.all(["Note.txt", "Note (2).txt"].map(isThere)), [true, false]);
  assert.equal((await fetch(link)).ok, false);
});

test("the CLI sends to a browser, and a browser to the CLI", async (t) => {
  const device = await startDevice(server, anna, "Laptop");
  t.after(() => device.stop());
  const shell = spawn(binary, ["send", film], { env: device.env });
  t.after(() => shell.kill());
  const ended = once(shell, "exit");
  const [link] = (await firstLines(shell, /#[a-z-]+\s/)).match(/http\S+#[a-z-]+/);
  const guest = await open(link);
  await assertIsVideo((await receive(guest)).path());
  assert.equal(await guest.getByRole("alert").count(), 0);
  assert.deepEqual(await ended, [0, null]);

  const sender = await member();
  const own = await offer(sender, trip, "Send a folder");
  await run(binary, ["receive", own, device.folder], { env: device.env });
  await assertIsTrip(device.path("Trip"));
  await shows(sender, "Delivered");
});

test("a room survives a server restart, and its creator can end it", async () => {
  const sender = await member();
  const guest = await open(await offer(sender, note));
  await button(guest, "Download").waitFor();
  await server.restart(() => shows(guest, "No connection"));
  await guest.getByText("No connection").waitFor({ state: "detached" });
  assert.equal(await readFile(await (await receive(guest)).path(), "utf8"), "hello");
  await button(sender, "Close room").click();
  await button(sender.getByRole("dialog"), "Close room").click();
  await shows(guest, "This room was closed");
});

test("a private offer survives a server restart", async () => {
  const sender = await member();
  await button(sender, "Open an empty room").click();
  await shows(sender, "No files yet");
  const guest = await open(sender.url());
  await sender.getByRole("button", { name: /^Send to / }).click();
  await chooseFilesVia(sender.getByRole("menuitem", { name: "Send files" }), note);
  await button(guest, "Download").waitFor();
  let admit;
  const admitted = new Promise((resolve) => (admit = resolve));
  await guest.route("**/join", (route) => admitted.then(() => route.continue()));
  const lost = "No connection. Transfers resume";
  await server.restart(() => Promise.all([sender, guest].map((page) => shows(page, lost))));
  await sender.getByText(lost).waitFor({ state: "detached" });
  admit();
  await guest.getByText(lost).waitFor({ state: "detached" });
  assert.equal(await readFile(await (await receive(guest)).path(), "utf8"), "hello");
});

test("a lost hash is sent again", async () => {
  const sender = await member();
  const link = await offer(sender, note);
  await sender.route("**/offer", (route) => route.abort());
  const lost = sender.waitForEvent("requestfailed");
  const received = receiveInShell(link);
  await Promise.all([lost, shows(sender, "Checking …")]);
  await sender.unroute("**/offer");
  assert.equal(await readFile(join(await received, "Note.txt"), "utf8"), "hello");
  await shows(sender, "Delivered");
});

test("a room that was ended elsewhere stays ended", async () => {
  const sender = await member();
  const [number] = (await offer(sender, note)).split("/").at(-1).split("#");
  await server.send("DELETE", `/api/rooms/${number}`, { by: anna });
  await shows(sender, "This room was closed");
});

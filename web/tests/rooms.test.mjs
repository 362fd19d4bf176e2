// Sending files between people in rooms, relayed by the server.

import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { join } from "node:path";
import { promisify } from "node:util";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults, expectText } from "./assertions.mjs";
import { dropOn, holdRequests, openPage, routeFirst } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";
import { button } from "./locators.mjs";
import { requirePrograms } from "./prerequisites.mjs";
import { writeRandom } from "./random.mjs";
import { chooseFilesVia, hashOf, holdFrom, offer, receive } from "./rooms.mjs";
import { binary, firstLines, isScaledUp } from "./server.mjs";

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

const PROXY_ARGS = ["--trusted-proxy", "127.0.0.1"];

const test = base.extend({
  open: ({ open }, use) => use((address, options) => open(address, { hasWorker: false, ...options })),

  /** The path of a large local file. */
  film: async ({ folder }, use) => use(await writeRandom(join(folder, "Film.bin"), VIDEO_BYTES)),

  /** The path of a local folder with a few files. */
  trip: async ({ folder }, use) => {
    const trip = join(folder, "Trip");
    await mkdir(join(trip, "days"), { recursive: true });
    for (const [path, content] of Object.entries(inTrip)) await writeFile(join(trip, path), content);
    await use(trip);
  },

  /** A plain HTTP proxy to the server, whose connections a test can cut or stall. */
  reverseProxy: async ({ server }, use) => {
    const sockets = new Set();
    const line = createServer((near) => {
      const far = connect(new URL(server.url).port, "127.0.0.1");
      for (const end of [near, far]) sockets.add(end.on("error", () => {}));
      near.pipe(far).pipe(near);
    });
    await once(line.listen(0, "127.0.0.1"), "listening");

    const cut = () => sockets.forEach((end) => end.destroy());
    const hold = () => sockets.forEach((end) => end.unpipe());
    await use({ url: `http://drive.test:${line.address().port}`, cut, hold });

    line.close();
    cut();
  },

  /** Returns a page on which a member has opened *Rooms*. */
  openRooms: ({ server, anna, openAs }, use) =>
    use(async (who = anna, url = server.url) => {
      const page = await openAs(who, url);
      await page.getByRole("link", { name: "Rooms" }).click();
      return page;
    }),
});

test.use({ roles: { anna: "owner" }, serverArgs: PROXY_ARGS });

/** The same URL over plain HTTP, where browsers have no Web Crypto. */
const plain = (url) => url.replace("127.0.0.1", "drive.test");
const expectSameFile = async (film, path) => expect(await hashOf(await path)).toBe(await hashOf(film));
const warnsOfLeaving = (page) =>
  page.evaluate(() => !dispatchEvent(new Event("beforeunload", { cancelable: true })));

async function expectSameFolder(trip, path) {
  await run("diff", ["-r", trip, path]);
}

/** Runs `larder receive` as a guest, which verifies the sender's hash. Returns the folder with the files. */
async function receiveInShell(folder, link) {
  const into = await mkdtemp(join(folder, "shell-"));
  await run(binary, ["receive", link, into], { env: { HOME: into } });
  return into;
}

/** Returns the folder into which a download was unpacked. */
async function unpacked(folder, download) {
  requirePrograms("unzip");
  const into = await mkdtemp(join(folder, "zip-"));
  await run("unzip", ["-q", await download.path(), "-d", into], {
    env: { ...process.env, LC_ALL: "C.UTF-8" },
  });
  return into;
}

test("a transfer paused at 40% resumes after both ends reload", async ({ film, open, openRooms }) => {
  const sender = await openRooms();
  await sender.evaluate(() => {
    navigator.wakeLock.request = async () => ((window.isAwake = true), { release() {} });
  });
  const release = await holdFrom(sender, 0.4 * VIDEO_BYTES);
  const pieces = [];
  sender.on("request", (one) => one.method() === "PUT" && pieces.push(one));
  const guest = await open(await offer(sender, film));
  await expectText(guest, "The server’s operator could read it");
  const download = await receive(guest);
  await expectText(guest, "40 %");
  await expect.poll(() => warnsOfLeaving(sender)).toBe(true);
  await expect.poll(() => sender.evaluate(() => window.isAwake)).toBe(true);
  expect(pieces[0].headers()["content-digest"]).toMatch(/^sha-256=:.{44}:$/);
  await button(guest, "Pause").click();
  await expectText(sender, "Paused");
  for (const page of [guest, sender]) await expectAccessible(page);
  await guest.reload();
  await expectText(guest, "40 %");
  const link = sender.url();
  sender.once("dialog", (question) => question.accept());
  await sender.goto("about:blank");
  release();
  pieces.length = 0;
  await button(guest, "Resume").click();
  await expectText(guest, "Waiting for anna");
  await sender.goto(link);
  await chooseFilesVia(button(sender, "Choose it again"), film);
  await expectSameFile(film, download.path());
  await expectText(sender, "Delivered");
  await expectText(guest, "In your downloads");
  expect(pieces).toHaveLength((0.6 * VIDEO_BYTES) / PART_BYTES);
  await expect.poll(() => warnsOfLeaving(sender)).toBe(false);
  expectNoFaults(sender);
  expectNoFaults(guest);
});

test("the sender's second window points to the first, until that is closed", async ({ open, openRooms }) => {
  const sender = await openRooms();
  const link = await offer(sender, note);
  const second = await openPage(sender.context(), link);
  await expectText(second, "You are sending this from another window");
  const download = await receive(await open(link));
  expect(await readFile(await download.path(), "utf8")).toBe("hello");
  await sender.close();
  await expect(button(second, "Choose it again")).toBeVisible();
  expectNoFaults(second);
});

test.describe("with a third of the server's default timeouts", () => {
  test.use({ serverArgs: [...PROXY_ARGS, "--client-timeout", "10"] });

  test("a download waits for a sender whose laptop is asleep", async ({
    server,
    reverseProxy,
    anna,
    film,
    open,
    openRooms,
  }) => {
    const { url, cut, hold } = reverseProxy;
    const sender = await openRooms(anna, url);
    const release = await holdFrom(sender, 0.4 * VIDEO_BYTES);
    const guest = await open((await offer(sender, film)).replace(url, server.url));
    const download = await receive(guest);
    await expectText(guest, "40 %");
    // A sleeping machine does not close its connections. It finds them broken when it wakes.
    hold();
    await expect(guest.getByText("Waiting for anna")).toBeVisible();
    cut();
    release();
    await expectSameFile(film, download.path());
    await expectText(sender, "Delivered");
  });

  test("a sender repeats its offer after a transfer has stalled", async ({ film, open, openRooms }) => {
    const sender = await openRooms();
    const release = await holdFrom(sender, 0.4 * VIDEO_BYTES);
    const guest = await open(await offer(sender, film));
    const download = await receive(guest);
    const isOffer = (answer) => answer.url().endsWith("/offer") && answer.request().postDataJSON().filename;
    await sender.waitForResponse(isOffer);
    release();
    const rest = await guest.request.get(download.url(), { headers: { Range: `bytes=${VIDEO_BYTES - 5}-` } });
    expect(await rest.body()).toEqual((await readFile(film)).subarray(-5));
  });
});

test("a download resumes automatically after its connection is cut", async ({
  reverseProxy,
  anna,
  film,
  open,
  openRooms,
}) => {
  const { url, cut } = reverseProxy;
  const sender = await openRooms(anna, url);
  const release = await holdFrom(sender, 0.4 * VIDEO_BYTES);
  const guest = await open(await offer(sender, film));
  await expectText(guest, "Without HTTPS, so could others");
  const download = await receive(guest);
  await expectText(guest, "40 %");
  const reconnect = await holdRequests(sender, "**/join");
  cut();
  await expectText(sender, "No connection");
  reconnect();
  release();
  await expectSameFile(film, download.path());
  await expectText(sender, "Delivered");
  await expectText(guest, "In your downloads");
});

test("a sender reads its file while the browser collects garbage", async ({ folder, film, openRooms }) => {
  const sender = await openRooms();
  const link = await offer(sender, film);
  const cdp = await sender.context().newCDPSession(sender);
  // Runs until the page closes. A multi-gigabyte file would trigger garbage collection on its own.
  const collect = () => void cdp.send("HeapProfiler.collectGarbage").then(collect, () => {});
  collect();
  await expectSameFile(film, join(await receiveInShell(folder, link), "Film.bin"));
});

test("a guest on a phone receives a folder with one tap @gate", async ({ folder, trip, open, openRooms }) => {
  const sender = await openRooms();
  // The second and last click. The first was on *Rooms*.
  const link = await offer(sender, trip, "Send a folder");
  await expect(sender.locator(".room-code")).toHaveText(link.split("/").at(-1).replace("#", "-"));
  const phone = await open(plain(link), { size: "phone", scheme: "dark" });
  await phone.evaluate(() => addEventListener("click", ({ isTrusted }) => (window.taps += isTrusted), true));
  await phone.evaluate(() => (window.taps = 0));
  await expectText(phone, "4 items · 2.5 MB · from anna");
  await expectAccessible(phone);
  await expect(button(phone, "Download as zip"), "it needs no scrolling").toBeInViewport({ ratio: 1 });
  const download = await receive(phone);
  expect(download.suggestedFilename()).toBe("Trip.zip");
  await expectSameFolder(trip, await unpacked(folder, download));
  await expect.poll(() => phone.evaluate(() => window.taps)).toBe(1);
  expectNoFaults(sender);
  expectNoFaults(phone);
});

test("a sender is warned about a host name that a phone may not resolve", async ({
  server,
  anna,
  openRooms,
}) => {
  const sender = await openRooms(anna, server.url.replace("127.0.0.1", "box"));
  await offer(sender, note);
  await expectText(sender, "Phones may not recognize the name “box”");
});

test("a room code can be entered from the login page using only the keyboard", async ({
  open,
  openRooms,
}) => {
  const sender = await openRooms();
  const [number, words] = (await offer(sender, note)).split("/").at(-1).split("#");
  const guest = await open("/");
  await guest.getByRole("link", { name: "Got a code?" }).press("Enter");
  const type = async (code) => (await guest.getByLabel("Code").fill(code), guest.keyboard.press("Enter"));
  await type(`${number}-apple-fox-rivver-stone`);
  await expectText(guest, "“rivver” is not a valid code word");
  await type(`${number}-apple-fox-river-stone`);
  await expectText(guest, "No room has this code");
  await expectAccessible(guest);
  await expect.poll(() => guest.content()).not.toMatch(/Note\.txt|anna/);
  const short = words.split("-").map((word) => word.slice(0, 4).toUpperCase());
  await type([number, ...short].join(" "));
  const started = guest.waitForEvent("download");
  await button(guest, "Download").press("Enter");
  expect(await readFile(await (await started).path(), "utf8")).toBe("hello");
  await expect(guest.locator(":focus")).toHaveAttribute("aria-label", "Note.txt");
});

test("a private offer is hidden from other participants, and hostile names are harmless", async ({
  open,
  openRooms,
}) => {
  const sender = await openRooms();
  const link = await offer(sender, note);
  const [ben, third] = [await open(link), await open(link)];
  const hostile = "<img class=xss src=x onerror=alert(1)>";
  await button(ben, "Change your name").click();
  await ben.getByLabel("Name", { exact: true }).fill(hostile);
  await button(ben, "Save").click();
  await button(third, "Decline").click();
  await expectText(sender, "Declined");
  const frames = [];
  third.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => frames.push(payload)));
  await third.reload();
  await expectText(third, "Declined");

  await button(sender, `Send to ${hostile}`).click();
  const secret = { ...note, name: `${hostile}secret\u202etxt.exe` };
  await chooseFilesVia(sender.getByRole("menuitem", { name: "Send files" }), secret);
  const card = ben.getByRole("article", { name: `${hostile}secret\ufffdtxt.exe` });
  const started = ben.waitForEvent("download");
  await button(card, "Download").click();
  const download = await started;
  await expectText(sender, "Delivered");
  for (const asking of [third, await open("/")])
    expect([401, 403, 404]).toContain((await asking.request.get(download.url())).status());
  // This arrives after anything that the third participant could have received.
  await offer(sender, { ...note, name: "Last.txt" });
  await expectText(third, "Last.txt");
  expect(frames.join()).not.toMatch(/secret/);
  for (const page of [sender, ben, third]) await expect(page.locator(".xss")).toHaveCount(0);
  expectNoFaults(sender);
  expectNoFaults(ben);
  expectNoFaults(third);
});

test("an offer that the server has tampered with cannot be accepted", async ({ open, openRooms }) => {
  const sender = await openRooms();
  await routeFirst(sender, "**/offer", (route) =>
    route.continue({ postData: route.request().postData().replace("Note.txt", "Note.exe") }),
  );
  const guest = await open(await offer(sender, note));
  await expectText(guest, "This offer was modified in transit");
  await expect(button(guest, "Download")).toBeDisabled();
});

test("a file that changes during the transfer is not delivered", async ({ folder, open, openRooms }) => {
  const sender = await openRooms();
  const path = join(folder, "Draft.txt");
  await writeFile(path, "first");
  const guest = await open(await offer(sender, path));
  await rm(path);
  await button(guest, "Download").click();
  await expectText(sender, "“Draft.txt” was changed or removed");
  await expectText(guest, /Failed|Canceled/);
});

test("a guest drops a folder, and a member downloads it", async ({
  server,
  folder,
  trip,
  open,
  openRooms,
}) => {
  const ben = await openRooms(await server.addUser("ben"));
  await button(ben, "Open an empty room").click();
  await expectText(ben, "No files yet");
  const sender = await open(plain(ben.url()));
  await expectText(sender, "No files yet");
  await dropOn(sender, trip);
  await expectSameFolder(trip, await unpacked(folder, await receive(ben)));
  await button(sender, "Stop offering Trip").click();
  await expect(button(sender, "Stop offering Trip")).toHaveCount(0);
  expectNoFaults(ben);
});

test("a file can be left as a one-time link", async ({ server, anna, open, openRooms }) => {
  await server.send("PUT", "/dav/private/Note.txt", { by: anna, body: "another one" });
  const sender = await openRooms();
  await offer(sender, note);
  const isThere = (name) =>
    server.send("HEAD", `/dav/private/${name}`, { by: anna }).then(Boolean, () => false);
  await routeFirst(sender, "**/shares", (route) =>
    route.fulfill({ status: 429, json: { detail: "too many" } }),
  );
  await button(sender, "Leave it as a link").click();
  await expectText(sender, /too many/i);
  await expect.poll(() => isThere("Note (2).txt")).toBe(false);
  await expect.poll(() => warnsOfLeaving(sender)).toBe(true);
  await button(sender, "Leave it as a link").click();
  const link = await sender.locator("code").textContent();
  await expect.poll(() => warnsOfLeaving(sender)).toBe(false);
  await expect(sender.getByText("Keep this page open")).toHaveCount(0);
  const guest = await open(link);
  const started = guest.waitForEvent("download");
  await guest.getByRole("link", { name: "Download" }).click();
  expect(await readFile(await (await started).path(), "utf8")).toBe("hello");
  await expect.poll(() => Promise.all(["Note.txt", "Note (2).txt"].map(isThere))).toEqual([true, false]);
  await expect.poll(async () => (await fetch(link)).ok).toBe(false);
});

test("the CLI sends to a browser, and a browser to the CLI", async ({
  film,
  trip,
  addDevice,
  open,
  openRooms,
}) => {
  const device = await addDevice("Laptop");
  const shell = device.spawn("send", film);
  const ended = once(shell, "exit");
  const [link] = (await firstLines(shell, /#[a-z-]+\s/)).match(/http\S+#[a-z-]+/);
  const guest = await open(link);
  await expectSameFile(film, (await receive(guest)).path());
  await expect(guest.getByRole("alert")).toHaveCount(0);
  expect(await ended).toEqual([0, null]);

  const sender = await openRooms();
  const own = await offer(sender, trip, "Send a folder");
  await run(binary, ["receive", own, device.folder], { env: device.env });
  await expectSameFolder(trip, device.path("Trip"));
  await expectText(sender, "Delivered");
});

test("a room survives a server restart, and its creator can end it", async ({ server, open, openRooms }) => {
  const sender = await openRooms();
  const guest = await open(await offer(sender, note));
  await expect(button(guest, "Download")).toBeVisible();
  await server.restart(() => expectText(guest, "No connection"));
  await expect(guest.getByText("No connection")).toHaveCount(0);
  expect(await readFile(await (await receive(guest)).path(), "utf8")).toBe("hello");
  await button(sender, "Close room").click();
  await button(sender.getByRole("dialog"), "Close room").click();
  await expectText(guest, "This room was closed");
});

test("a private offer survives a server restart", async ({ server, open, openRooms }) => {
  const sender = await openRooms();
  await button(sender, "Open an empty room").click();
  await expectText(sender, "No files yet");
  const guest = await open(sender.url());
  await sender.getByRole("button", { name: /^Send to / }).click();
  await chooseFilesVia(sender.getByRole("menuitem", { name: "Send files" }), note);
  await expect(button(guest, "Download")).toBeVisible();
  const admit = await holdRequests(guest, "**/join");
  const lost = "No connection. Transfers resume";
  await server.restart(() => Promise.all([sender, guest].map((page) => expectText(page, lost))));
  await expect(sender.getByText(lost)).toHaveCount(0);
  admit();
  await expect(guest.getByText(lost)).toHaveCount(0);
  expect(await readFile(await (await receive(guest)).path(), "utf8")).toBe("hello");
});

test("a lost hash is sent again", async ({ folder, openRooms }) => {
  const sender = await openRooms();
  const link = await offer(sender, note);
  await sender.route("**/offer", (route) => route.abort());
  const lost = sender.waitForEvent("requestfailed");
  const received = receiveInShell(folder, link);
  await Promise.all([lost, expectText(sender, "Checking …")]);
  await sender.unroute("**/offer");
  expect(await readFile(join(await received, "Note.txt"), "utf8")).toBe("hello");
  await expectText(sender, "Delivered");
});

test("a room that was ended elsewhere stays ended", async ({ server, anna, openRooms }) => {
  const sender = await openRooms();
  const [number] = (await offer(sender, note)).split("/").at(-1).split("#");
  await server.send("DELETE", `/api/rooms/${number}`, { by: anna });
  await expectText(sender, "This room was closed");
});

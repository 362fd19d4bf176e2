// Two browsers on one home network transfer files over a data channel, while the server is remote. The byte
// counters of the link to the server show which path the data takes.

import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, afterEach, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, routeFirst } from "./browser.mjs";
import { until } from "./device.mjs";
import { addAnna, startBrowserAt, startNetwork } from "./network.mjs";
import { writeRandom } from "./random.mjs";
import { button, hashOf, offer } from "./rooms.mjs";
import { isScaledUp, startServerAt } from "./server.mjs";

const MIB = 1 << 20;
const direct = "It does not go through the server";
const relayed = "The server’s operator could read it";

let network, server, annas, bens, folder, film, clip, note;
let opened = [];

before(async () => {
  network = await startNetwork();
  [server, annas, bens] = await Promise.all([
    startServerAt(network.far),
    startBrowserAt(network.anna),
    startBrowserAt(network.ben),
  ]);
  folder = await mkdtemp(join(tmpdir(), "larder-direct-"));
  const make = async (name, size) => ({ path: await writeRandom(join(folder, name), size), size });
  film = await make("Film.bin", (isScaledUp ? 300 : 64) * MIB);
  clip = await make("Clip.bin", 20 * MIB + 1);
  note = await make("Note.bin", 2 * MIB - 1);
  await logIn(await open(annas, server.url), addAnna(network.far, server));
});
afterEach(() => Promise.all(opened.splice(0).map((page) => page.close())));
after(async () => {
  await Promise.all([annas?.close(), bens?.close(), server?.stop(), rm(folder, { recursive: true })]);
  network.stop();
});

async function open(browser, url) {
  const page = await browser.open(url);
  page.setDefaultTimeout(150_000);
  opened.push(page);
  return page;
}

const shows = (page, text) => page.getByText(text).first().waitFor();

/**
 * Anna offers a file, and Ben sees it. `moved` returns the traffic since then, in multiples of the file size.
 */
async function setUpOffer(file) {
  const anna = await open(annas, `${server.url}/rooms`);
  const ben = await open(bens, await offer(anna, file.path));
  await button(ben, "Download").waitFor();
  // The service worker fetches the app over the same link.
  await ben.evaluate(() => navigator.serviceWorker.ready.then(() => {}));
  const start = network.counters();
  const moved = (counter) => (network.counters()[counter] - start[counter]) / file.size;
  return { anna, ben, moved };
}

/** Clicks a button and verifies the resulting download. Returns its URL. */
async function assertArrives(page, name, file) {
  const [download] = await Promise.all([page.waitForEvent("download"), button(page, name).first().click()]);
  return assertSameFile(download, file);
}

async function assertSameFile(download, { path }) {
  assert.equal(join(folder, download.suggestedFilename()), path);
  assert.equal(await hashOf(await download.path()), await hashOf(path));
  await download.delete();
  return download.url();
}

/**
 * Accepts the offer, and returns once the page has stored 40% of it. The transfer is held there until it is
 * released.
 */
async function receivePartially(page, { size }, { pauses = false } = {}) {
  const reached = page.evaluate(
    ([byte, pauses]) =>
      new Promise((resolve) => {
        const { postMessage } = Worker.prototype;
        let stored = 0;
        Worker.prototype.postMessage = function (...command) {
          if (stored < byte) {
            if (command[0][0] === "append") for (const bytes of command[0][1]) stored += bytes.length;
            return postMessage.apply(this, command);
          }
          Worker.prototype.postMessage = postMessage;
          window.goOn = () => this.postMessage(...command);
          if (pauses) document.querySelector("[aria-label=Pause]").click();
          resolve();
        };
      }),
    [0.4 * size, pauses],
  );
  await button(page, "Download").first().click();
  await reached;
}

/** Returns the sizes of the partial files that a browser has stored. */
function parts(page) {
  return page.evaluate(async () => {
    const all = await (await navigator.storage.getDirectory()).getDirectoryHandle("parts");
    const sizes = [];
    for await (const one of all.values()) sizes.push((await one.getFile().catch(() => ({}))).size);
    return sizes.filter(Boolean);
  });
}

const waitForPartialFiles = (page, isRight) => until(async () => isRight(await parts(page)), true);

async function pauseReloadResume({ anna, ben, moved }) {
  await receivePartially(ben, film, { pauses: true });
  await shows(anna, "Paused");
  await ben.reload();
  await shows(ben, "Paused");
  await shows(ben, "Keep this page open");
  await assertAccessible(ben);
  assert.ok((await parts(ben)).some((size) => size >= 0.4 * film.size && size < 0.5 * film.size));
  assert.match(await assertArrives(ben, "Resume", film), /^blob:/);
  await Promise.all([shows(anna, "Delivered"), shows(ben, "In your downloads")]);
  // Restarting from the beginning would give 1.4. The margin allows for packet headers.
  assert.ok(moved("ben") < 1.15 + (12 * MIB) / film.size, `Ben got ${moved("ben")}`);
  // This is the server's response to the parts that were in flight at the pause.
  anna.faults = anna.faults.filter((fault) => !fault.includes("409"));
  [anna, ben].forEach(assertNoFaults);
}

test("a file transfers over a data channel, with a pause and a reload at 40%", async () => {
  const room = await setUpOffer(film);
  await pauseReloadResume(room);
  assert.ok(room.moved("line") < 0.05, `the line had ${room.moved("line")}`);
  for (const page of [room.anna, room.ben]) await shows(page, direct);
});

test("a file falls back to the relay if the network isolates its hosts", async (t) => {
  t.after(network.separate());
  const room = await setUpOffer(film);
  await pauseReloadResume(room);
  assert.ok(room.moved("line") > 1);
  for (const page of [room.anna, room.ben]) await shows(page, relayed);
});

test("the relay resumes where a broken channel stopped", async (t) => {
  const { anna, ben, moved } = await setUpOffer(clip);
  await receivePartially(ben, clip);
  t.after(network.separate());
  const [download] = await Promise.all([ben.waitForEvent("download"), ben.evaluate("goOn()")]);
  await assertSameFile(download, clip);
  assert.ok(moved("line") > 0.3 && moved("line") < 0.8, `the line had ${moved("line")}`);
  for (const page of [anna, ben]) await shows(page, relayed);
  [anna, ben].forEach(assertNoFaults);
});

test("a partial file survives a relay rejection and a lost receipt", async () => {
  const { anna, ben } = await setUpOffer(note);
  const refuse = (route) => route.fulfill({ status: 429, json: {} });
  // Without a channel, each round takes a second.
  await ben.evaluate(() => (RTCPeerConnection.prototype.setLocalDescription = () => Promise.reject(0)));
  await routeFirst(ben, "**/content", refuse, 7);
  await assertArrives(ben, "Download", note);
  await ben.reload();
  await offer(anna, clip.path);
  await routeFirst(ben, "**/progress", refuse);
  await assertArrives(ben, "Download", clip);
  await anna.getByText("Delivered").nth(1).waitFor();
});

if (isScaledUp)
  test("a paused transfer survives a sender that is offline for minutes", async () => {
    const { anna, ben, moved } = await setUpOffer(clip);
    await receivePartially(ben, clip, { pauses: true });
    await ben.evaluate("goOn()");
    await anna.route("**/join", (route) => route.abort());
    await anna.evaluate(() => dispatchEvent(new Event("offline")));
    await shows(ben, "the sender has left");
    await shows(ben, "Waiting for anna");
    const [download] = await Promise.all([ben.waitForEvent("download"), anna.unroute("**/join")]);
    await assertSameFile(download, clip);
    await shows(anna, "Delivered");
    assert.ok(moved("ben") < 1.4, `Ben got ${moved("ben")}`);
  });

/**
 * Runs in the browser. Tampers as a malicious server could, except with the transfer `spared`. The browser
 * itself would accept the change.
 */
function changeDescriptions(spared) {
  const { send } = WebSocket.prototype;
  return new Promise((resolve) => {
    WebSocket.prototype.send = function (text) {
      const { sdp, transfer_id } = JSON.parse(text);
      send.call(this, sdp && transfer_id !== spared ? text.replace("s=-", "s=server") : text);
      if (!sdp) return;
      WebSocket.prototype.send = transfer_id === spared ? WebSocket.prototype.send : send;
      resolve(transfer_id);
    };
  });
}

test("no channel opens if the server tampers with either session description", async () => {
  const { anna, ben, moved } = await setUpOffer(note);
  await offer(anna, note.path);
  const downloads = [];
  const both = new Promise((resolve) => ben.on("download", (one) => downloads.push(one) === 2 && resolve()));
  const [first] = await Promise.all([
    ben.evaluate(changeDescriptions),
    button(ben, "Download").first().click(),
  ]);
  await Promise.all([anna.evaluate(changeDescriptions, first), button(ben, "Download").click()]);
  await both;
  for (const download of downloads) await assertSameFile(download, note);
  assert.ok(moved("line") > 2, `the line had ${moved("line")}`);
  for (const page of [anna, ben]) assert.equal(await page.getByText(relayed).count(), 2);
});

/** Runs in the sender's page. Flips one bit in each of the next channels. */
function damage(channels) {
  const { send } = RTCDataChannel.prototype;
  const damaged = new Set();
  RTCDataChannel.prototype.send = function (bytes) {
    if (damaged.size < channels && !damaged.has(this) && damaged.add(this)) bytes[7] ^= 1;
    send.call(this, bytes);
  };
}

test("a file with a flipped bit is sent again, and never saved", async () => {
  const { anna, ben, moved } = await setUpOffer(note);
  await anna.evaluate(damage, 1);
  await assertArrives(ben, "Download", note);
  assert.ok(moved("ben") > 2);
  const kept = await parts(ben);
  await anna.evaluate(damage, 2);
  await offer(anna, note.path);
  ben.on("download", () => ben.faults.push("it was saved"));
  await button(ben, "Download").click();
  for (const page of [anna, ben]) await shows(page, "differs from what was sent");
  assert.ok((await parts(ben)).length <= kept.length);
  assertNoFaults(ben);
});

test("a file whose sender left without sending a hash is saved and marked as unchecked", async (t) => {
  t.after(network.separate());
  const { anna, ben } = await setUpOffer(note);
  await anna.route("**/offer", (route) => route.abort());
  const receipts = [];
  ben.on("request", (one) => one.url().endsWith("/progress") && receipts.push(one.postData()));
  await button(ben, "Download").click();
  await shows(ben, "Checking …");
  const [download] = await Promise.all([ben.waitForEvent("download"), anna.close()]);
  await assertSameFile(download, note);
  await shows(ben, "was saved but not verified");
  assert.deepEqual(receipts, []);
});

test("a sender closes a channel that sends invalid or oversized requests", async () => {
  const { anna, ben } = await setUpOffer(note);
  const wrong = [
    ["{"],
    ["[5,1]"],
    ["[-1,9]"],
    ["[0,1e3]"],
    ["[2097150,2097152]"],
    Array(99).fill("[0,1048576]"),
  ];
  for (const [at, requests] of wrong.entries()) {
    if (at > 0) await offer(anna, note.path);
    await ben.evaluate((requests) => {
      const send = (window.send ??= RTCDataChannel.prototype.send);
      RTCDataChannel.prototype.send = function () {
        // The page would also close the channel on receiving bytes that it did not request.
        this.onmessage = null;
        // This fires only if the other end closes the channel.
        this.addEventListener("closing", () => (window.refused = true));
        requests.splice(0).forEach((one) => send.call(this, one));
      };
      window.refused = false;
    }, requests);
    await assertArrives(ben, "Download", note);
    assert.ok(await ben.evaluate("refused"), requests[0]);
  }
  assertNoFaults(anna);
});

test("a browser without enough storage falls back to an ordinary download", async (t) => {
  const { anna, ben } = await setUpOffer(clip);
  const cdp = await bens.context.newCDPSession(bens.context.pages()[0]);
  const setQuota = (quotaSize) =>
    cdp.send("Storage.overrideQuotaForOrigin", { origin: server.url, quotaSize });
  t.after(() => setQuota());
  await receivePartially(ben, clip);
  await setQuota(1);
  const [download] = await Promise.all([ben.waitForEvent("download"), ben.evaluate("goOn()")]);
  await shows(ben, "Browser storage is full");
  assert.match(await assertSameFile(download, clip), /\/content$/);
  assert.ok((await parts(ben)).every((size) => size < 0.3 * clip.size || size >= clip.size));

  await ben.evaluate(
    () => (navigator.storage.estimate = async () => ({ quota: 3_000_000, usage: 1_000_000 })),
  );
  await setQuota();
  await offer(anna, note.path);
  assert.match(await assertArrives(ben, "Download", note), /\/content$/);
});

// This test must be last, because the clock stays changed.
test("a partial file is removed when it is canceled, saved or stale", async () => {
  const isUnfinished = (size) => size > 0.3 * clip.size && size < clip.size;
  const { anna, ben } = await setUpOffer(clip);
  await receivePartially(ben, clip);
  assert.ok((await parts(ben)).some(isUnfinished));
  await button(anna, "Cancel").click();
  await ben.evaluate("goOn()");
  await waitForPartialFiles(ben, (sizes) => !sizes.some(isUnfinished));

  await offer(anna, note.path);
  await shows(ben, "Note.bin");
  await assertArrives(ben, "Download", note);
  // A canceled offer can be accepted again.
  await receivePartially(ben, clip, { pauses: true });
  assert.ok((await parts(ben)).includes(note.size));
  // Any page of the app triggers the cleanup.
  for (const [minutes, left] of [
    [5, 1],
    [125, 0],
  ]) {
    await ben.clock.setSystemTime(Date.now() + minutes * 60_000);
    await ben.goto(server.url);
    await waitForPartialFiles(ben, (sizes) => sizes.length === left && sizes.every(isUnfinished));
  }
});

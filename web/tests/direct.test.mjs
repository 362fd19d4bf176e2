// Two browsers on one home network transfer files over a data channel, while the server is remote. The byte
// counters of the link to the server show which path the data takes.

import { spawnSync } from "node:child_process";
import { basename, join } from "node:path";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults, expectText } from "./assertions.mjs";
import { logIn, routeFirst } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";
import { button } from "./locators.mjs";
import { addAnna, startBrowserAt, startNetwork } from "./network.mjs";
import { requirePrograms, requireThat } from "./prerequisites.mjs";
import { writeRandom } from "./random.mjs";
import { hashOf, offer } from "./rooms.mjs";
import { isScaledUp, startServerAt } from "./server.mjs";

const MIB = 1 << 20;
const direct = "It does not go through the server";
const relayed = "The server’s operator could read it";

const test = base.extend({
  network: async ({}, use) => {
    const network = await startNetwork();
    await use(network);
    network.stop();
  },

  server: async ({ network }, use) => {
    const server = await startServerAt(network.far);
    await use(server);
    await server.stop();
  },

  browsers: async ({ network }, use) => {
    const [anna, ben] = await Promise.all([network.anna, network.ben].map(startBrowserAt));
    await use({ anna, ben });
    await Promise.all([anna.close(), ben.close()]);
  },

  film: randomFile("Film.bin", (isScaledUp ? 300 : 64) * MIB),
  clip: randomFile("Clip.bin", 20 * MIB + 1),
  note: randomFile("Note.bin", 2 * MIB - 1),

  /**
   * Anna offers a file, and Ben sees it. `moved` returns the traffic since then, in multiples of the file size.
   */
  setUpOffer: ({ server, network, browsers }, use) =>
    use(async (file) => {
      const anna = await browsers.anna.open(server.url);
      await logIn(anna, addAnna(network.far, server));
      await anna.getByRole("link", { name: "Rooms" }).click();
      const ben = await browsers.ben.open(await offer(anna, file.path));
      await expect(button(ben, "Download")).toBeVisible();
      // The service worker fetches the app over the same link.
      for (const page of [anna, ben]) await page.evaluate(() => navigator.serviceWorker.ready.then(() => {}));

      const start = network.counters();
      const moved = (counter) => (network.counters()[counter] - start[counter]) / file.size;
      return { anna, ben, moved };
    }),
});

test.beforeAll(() => {
  requirePrograms("ip", "nft", "curl");
  requireThat(
    spawnSync("unshare", ["--net", "true"]).status === 0,
    "this user cannot create network namespaces",
  );
});

/** Returns a fixture that provides the path and size of a local file. */
function randomFile(name, size) {
  return async ({ folder }, use) => use({ path: await writeRandom(join(folder, name), size), size });
}

/** Clicks a button and verifies the resulting download. Returns its URL. */
async function expectArrives(page, name, file) {
  const [download] = await Promise.all([page.waitForEvent("download"), button(page, name).first().click()]);
  return expectSameFile(download, file);
}

async function expectSameFile(download, { path }) {
  expect(download.suggestedFilename()).toBe(basename(path));
  expect(await hashOf(await download.path())).toBe(await hashOf(path));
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

/** Returns a list that grows by the start of each range that the page requests from a channel or the relay. */
async function recordOffsets(page) {
  const offsets = [];
  page.on("request", (request) => {
    if (request.url().includes("/content"))
      offsets.push(Number(request.headers().range?.match(/\d+/)[0] ?? 0));
  });

  await page.exposeFunction("recordOffset", (offset) => offsets.push(offset));
  await page.evaluate(() => {
    const { send } = RTCDataChannel.prototype;
    RTCDataChannel.prototype.send = function (range) {
      window.recordOffset(JSON.parse(range)[0]);
      send.call(this, range);
    };
  });
  return offsets;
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

async function expectParts(page, isRight) {
  await expect(async () => {
    const sizes = await parts(page);
    expect(isRight(sizes), `the partial files have these sizes: ${sizes}`).toBe(true);
  }).toPass();
}

async function pauseReloadResume({ anna, ben, moved }, film) {
  await receivePartially(ben, film, { pauses: true });
  await expectText(anna, "Paused");
  await ben.reload();
  await expectText(ben, "Paused");
  await expectText(ben, "Keep this page open");
  await expectAccessible(ben);
  await expectParts(ben, (sizes) => sizes.some((size) => size >= 0.4 * film.size && size < 0.5 * film.size));
  expect(await expectArrives(ben, "Resume", film)).toMatch(/^blob:/);
  await Promise.all([expectText(anna, "Delivered"), expectText(ben, "In your downloads")]);
  // Restarting from the beginning would give 1.4. The margin allows for packet headers.
  expect(moved("ben")).toBeLessThan(1.15 + (12 * MIB) / film.size);
  // This is the server's response to the parts that were in flight at the pause.
  expectNoFaults(anna, { except: /409/ });
  expectNoFaults(ben);
}

test("a file transfers over a data channel, with a pause and a reload at 40%", async ({
  film,
  setUpOffer,
}) => {
  const room = await setUpOffer(film);
  await pauseReloadResume(room, film);
  expect(room.moved("line")).toBeLessThan(0.05);
  for (const page of [room.anna, room.ben]) await expectText(page, direct);
});

test("a file falls back to the relay if the network isolates its hosts", async ({
  network,
  film,
  setUpOffer,
}) => {
  network.separate();
  const room = await setUpOffer(film);
  await pauseReloadResume(room, film);
  expect(room.moved("line")).toBeGreaterThan(1);
  for (const page of [room.anna, room.ben]) await expectText(page, relayed);
});

test("the relay resumes where a broken channel stopped", async ({ network, clip, setUpOffer }) => {
  const { anna, ben, moved } = await setUpOffer(clip);
  await receivePartially(ben, clip);
  network.separate();
  const [download] = await Promise.all([ben.waitForEvent("download"), ben.evaluate("goOn()")]);
  await expectSameFile(download, clip);
  expect(moved("line")).toBeGreaterThan(0.3);
  expect(moved("line")).toBeLessThan(0.8);
  for (const page of [anna, ben]) await expectText(page, relayed);
  expectNoFaults(anna);
  expectNoFaults(ben);
});

test("a partial file survives a relay rejection and a lost receipt", async ({ clip, note, setUpOffer }) => {
  const { anna, ben } = await setUpOffer(note);
  const refuse = (route) => route.fulfill({ status: 429, json: {} });
  // Without a channel, each round takes a second.
  await ben.evaluate(() => (RTCPeerConnection.prototype.setLocalDescription = () => Promise.reject(0)));
  await routeFirst(ben, "**/content", refuse, 7);
  await expectArrives(ben, "Download", note);
  await ben.reload();
  await offer(anna, clip.path);
  await routeFirst(ben, "**/progress", refuse);
  await expectArrives(ben, "Download", clip);
  await expect(anna.getByText("Delivered").nth(1)).toBeVisible();
});

test("a paused transfer survives a sender that is offline for minutes", async ({ clip, setUpOffer }) => {
  test.skip(!isScaledUp, "only the soak tier waits for the server's timeout");
  const { anna, ben } = await setUpOffer(clip);
  await receivePartially(ben, clip, { pauses: true });
  await ben.evaluate("goOn()");
  await anna.route("**/join", (route) => route.abort());
  await anna.evaluate(() => dispatchEvent(new Event("offline")));
  await expectText(ben, "the sender has left");
  await expectText(ben, "Waiting for anna");

  const offsets = await recordOffsets(ben);
  const [download] = await Promise.all([ben.waitForEvent("download"), anna.unroute("**/join")]);
  await expectSameFile(download, clip);
  await expectText(anna, "Delivered");
  expect(offsets).not.toHaveLength(0);
  expect(Math.min(...offsets)).toBeGreaterThanOrEqual(0.4 * clip.size);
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

test("no channel opens if the server tampers with either session description", async ({
  note,
  setUpOffer,
}) => {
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
  for (const download of downloads) await expectSameFile(download, note);
  expect(moved("line")).toBeGreaterThan(2);
  for (const page of [anna, ben]) await expect(page.getByText(relayed)).toHaveCount(2);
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

test("a file with a flipped bit is sent again, and never saved", async ({ note, setUpOffer }) => {
  const { anna, ben, moved } = await setUpOffer(note);
  await anna.evaluate(damage, 1);
  await expectArrives(ben, "Download", note);
  expect(moved("ben")).toBeGreaterThan(2);
  const kept = await parts(ben);
  await anna.evaluate(damage, 2);
  await offer(anna, note.path);
  ben.on("download", () => ben.faults.push("it was saved"));
  await button(ben, "Download").click();
  for (const page of [anna, ben]) await expectText(page, "differs from what was sent");
  await expect.poll(async () => (await parts(ben)).length).toBeLessThanOrEqual(kept.length);
  expectNoFaults(ben);
});

test("a file whose sender left without sending a hash is saved and marked as unchecked", async ({
  network,
  note,
  setUpOffer,
}) => {
  network.separate();
  const { anna, ben } = await setUpOffer(note);
  await anna.route("**/offer", (route) => route.abort());
  const receipts = [];
  ben.on("request", (one) => one.url().endsWith("/progress") && receipts.push(one.postData()));
  await button(ben, "Download").click();
  await expectText(ben, "Checking …");
  const [download] = await Promise.all([ben.waitForEvent("download"), anna.close()]);
  await expectSameFile(download, note);
  await expectText(ben, "was saved but not verified");
  expect(receipts).toEqual([]);
});

test("a sender closes a channel that sends invalid or oversized requests", async ({ note, setUpOffer }) => {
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
    await expectArrives(ben, "Download", note);
    await expect.poll(() => ben.evaluate("refused"), requests[0]).toBe(true);
  }
  expectNoFaults(anna);
});

test("a browser without enough storage falls back to an ordinary download", async ({
  server,
  browsers,
  clip,
  note,
  setUpOffer,
}) => {
  const { anna, ben } = await setUpOffer(clip);
  const { context } = browsers.ben;
  const cdp = await context.newCDPSession(context.pages()[0]);
  const setQuota = (quotaSize) =>
    cdp.send("Storage.overrideQuotaForOrigin", { origin: server.url, quotaSize });
  await receivePartially(ben, clip);
  await setQuota(1);
  const [download] = await Promise.all([ben.waitForEvent("download"), ben.evaluate("goOn()")]);
  await expectText(ben, "Browser storage is full");
  expect(await expectSameFile(download, clip)).toMatch(/\/content$/);
  await expectParts(ben, (sizes) => sizes.every((size) => size < 0.3 * clip.size || size >= clip.size));

  await ben.evaluate(
    () => (navigator.storage.estimate = async () => ({ quota: 3_000_000, usage: 1_000_000 })),
  );
  await setQuota();
  await offer(anna, note.path);
  expect(await expectArrives(ben, "Download", note)).toMatch(/\/content$/);
});

test("a partial file is removed when it is canceled, saved or stale", async ({
  server,
  clip,
  note,
  setUpOffer,
}) => {
  const isUnfinished = (size) => size > 0.3 * clip.size && size < clip.size;
  const { anna, ben } = await setUpOffer(clip);
  await receivePartially(ben, clip);
  await expectParts(ben, (sizes) => sizes.some(isUnfinished));
  await button(anna, "Cancel").click();
  await ben.evaluate("goOn()");
  await expectParts(ben, (sizes) => !sizes.some(isUnfinished));

  await offer(anna, note.path);
  await expectText(ben, "Note.bin");
  await expectArrives(ben, "Download", note);
  // A canceled offer can be accepted again.
  await receivePartially(ben, clip, { pauses: true });
  await expect.poll(() => parts(ben)).toContain(note.size);
  // Any page of the app triggers the cleanup.
  for (const [minutes, left] of [
    [5, 1],
    [125, 0],
  ]) {
    await ben.clock.setSystemTime(Date.now() + minutes * 60_000);
    await ben.goto(server.url);
    await expectParts(ben, (sizes) => sizes.length === left && sizes.every(isUnfinished));
  }
});

// Folder benchmarks. Each measurement ends with the frame that shows the result.

import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { nameAt } from "../tests/server.mjs";

/** How long a competing server may take for a large folder. */
const PEER_TIMEOUT_MS = 15_000;

const median = (values) => values.toSorted((one, other) => one - other)[values.length >> 1];
const ms = (time) => `${Math.round(time).toLocaleString("en")} ms`;
const within = (work, time, most) => ({
  work,
  larder: ms(time),
  target: `≤ ${ms(most)}`,
  isMet: time <= most,
});

/** Runs in the browser. Sets `shownAt` to a promise of the time at which a link with this text appears. */
function watch({ text, among = "a" }) {
  const isMatch = (one) => one.textContent === text && one.checkVisibility();
  window.pressedAt = undefined;
  for (const type of ["pointerdown", "keydown"]) {
    addEventListener(type, (event) => (window.pressedAt = event.timeStamp), { capture: true, once: true });
  }
  window.shownAt = new Promise((resolve, reject) => {
    window.setTimeout(() => reject(new Error(`${text} is not shown`)), 60_000);
    // A task scheduled during a frame runs after that frame is painted.
    const check = () =>
      [...document.querySelectorAll(among)].some(isMatch)
        ? window.setTimeout(() => resolve(performance.now()))
        : requestAnimationFrame(check);
    requestAnimationFrame(check);
  });
}

/** Returns the time from a click or a key until `wanted` is shown. */
async function timeOf(page, act, wanted) {
  await page.evaluate(watch, wanted);
  await act();
  return page.evaluate(async () => (await window.shownAt) - window.pressedAt);
}

/** Returns the time from the start of a navigation until the first name is shown. */
async function timeToLoad(page, address) {
  await page.addInitScript(watch, { text: nameAt(0) });
  await page.goto(address, { waitUntil: "commit" });
  return page.evaluate(() => window.shownAt);
}

function fillPeers(peers, name, count) {
  if (peers.length === 0) return;
  mkdirSync(join(peers[0].root, name));
  for (let at = 0; at < count; at++) writeFileSync(join(peers[0].root, name, nameAt(at)), "");
}

async function openFolder({ server, newPage }, name) {
  const page = await newPage();
  await timeToLoad(page, `${server.url}/p/home/${name}`);
  await page.waitForLoadState("networkidle");
  return page;
}

export async function first({ server, peers, newPage, print }) {
  await server.fill("Some", 100);
  fillPeers(peers, "Some", 100);
  const addresses = [`${server.url}/p/home/Some`, ...peers.map(({ url }) => `${url}/Some/`)];
  const times = addresses.map(() => []);
  for (let round = 0; round < 5; round++) {
    for (const [at, address] of addresses.entries()) {
      const page = await newPage();
      const cdp = await page.context().newCDPSession(page);
      await cdp.send("Emulation.setCPUThrottlingRate", { rate: 4 });
      times[at].push(await timeToLoad(page, address));
      await page.context().close();
    }
  }
  const [own, ...others] = times.map(median);
  print({
    work: "first rows of 100, cold, CPU slowed 4 ×",
    larder: ms(own),
    beside: peers.map(({ name }, at) => `${name} ${ms(others[at])}`),
    target: "≤ 1,000 ms, and before the peers",
    isMet: own <= Math.min(1000, ...others),
  });
}

export async function large({ server, peers, newPage, print }) {
  const count = 100_000;
  await server.fill("Many", count);
  await server.put(`Many/${nameAt(count / 2)}`, "the largest");
  const page = await newPage();
  await page.goto(`${server.url}/p/home`, { waitUntil: "networkidle" });
  const click = (role, name) => () => page.getByRole(role, { name, exact: true }).click();
  const open = () => timeOf(page, click("link", "Many"), { text: nameAt(0) });
  // The first request after startup sorts the folder.
  const firstOpened = await open();
  await page.goto(`${server.url}/p/home`, { waitUntil: "networkidle" });
  const opened = await open();
  const end = await timeOf(page, () => page.keyboard.press("End"), { text: nameAt(count - 1) });
  const sort = () => timeOf(page, click("button", "Size"), { text: nameAt(count / 2) });
  const firstSort = await sort();
  await timeOf(page, click("button", "Name"), { text: nameAt(0) });
  const laterSort = await sort();
  const frame = await slowFrame(page);
  await page.context().close();

  fillPeers(peers, "Many", count);
  const baseline = [];
  for (const { name, url } of peers) {
    const page = await newPage();
    const loading = timeToLoad(page, `${url}/Many/`).catch(() => {});
    const time = await Promise.race([loading, setTimeout(PEER_TIMEOUT_MS, undefined, { ref: false })]);
    baseline.push(`${name} ${time ? ms(time) : `nothing after ${ms(PEER_TIMEOUT_MS)}`}`);
    await page.context().close();
  }
  print({ ...within("folder of 100,000: first rows after a start", firstOpened, 1000), beside: baseline });
  print(within("… first rows later", opened, 300));
  print(within("… `End`", end, 300));
  print(within("… the first sort by size", firstSort, 1000));
  print(within("… a later sort by size", laterSort, 300));
  print({ ...within("… script and layout of a frame, p99", frame, 8), larder: `${frame.toFixed(1)} ms` });
}

/** Scrolls three rows per frame for 300 frames. Returns the page's time in the fourth slowest frame. */
async function slowFrame(page) {
  const cdp = await page.context().newCDPSession(page);
  await cdp.send("Performance.enable", { timeDomain: "threadTicks" });
  const spent = async () => {
    const { metrics } = await cdp.send("Performance.getMetrics");
    const parts = metrics.filter(({ name }) => /^(Script|Layout|RecalcStyle)Duration$/.test(name));
    return parts.reduce((sum, { value }) => sum + value * 1000, 0);
  };
  const expression = `document.querySelector(".list").scrollTop += 120; new Promise(requestAnimationFrame)`;
  const sums = [await spent()];
  while (sums.length <= 300) {
    await cdp.send("Runtime.evaluate", { expression, awaitPromise: true });
    sums.push(await spent());
  }
  const frames = sums.slice(1).map((sum, at) => sum - sums[at]);
  return frames.sort((one, other) => other - one)[3];
}

export async function live(given) {
  await given.server.fill("Live", 1000);
  const page = await openFolder(given, "Live");
  const times = [];
  for (const text of ["a.txt", "b.txt", "c.txt", "d.txt", "e.txt"]) {
    await page.evaluate(watch, { text });
    const start = performance.now();
    await given.server.put(`Live/${text}`);
    await page.evaluate(() => window.shownAt);
    times.push(performance.now() - start);
  }
  given.print(within("a change by another client is visible, slowest of 5", Math.max(...times), 1000));
  await page.context().close();
}

export async function past(given) {
  await given.server.fill("Past", 10_000);
  const page = await openFolder(given, "Past");
  const times = [];
  for (let at = 0; at < 3; at++) {
    // Changes in quick succession count as one moment.
    await setTimeout(2500);
    await given.server.change([{ op: "delete", path: `Past/${nameAt(at)}` }]);
    await page.getByRole("link", { name: nameAt(at) }).waitFor({ state: "detached" });
    const openHistory = () => page.getByRole("button", { name: "History" }).click();
    times.push(await timeOf(page, openHistory, { text: nameAt(10), among: ".snapshot a" }));
    await page.keyboard.press("Escape");
  }
  given.print(within("look back at a folder of 10,000, median of 3", median(times), 300));
  await page.context().close();
}

export async function undo(given) {
  await given.server.fill("Undo", 10_000);
  const page = await openFolder(given, "Undo");
  await page.getByRole("checkbox", { name: "Select all" }).click();
  await page.getByRole("toolbar").getByRole("button", { name: "Delete" }).click();
  await page.getByText("Nothing here yet").waitFor();
  const click = () => page.getByRole("button", { name: "Undo" }).click();
  const time = await timeOf(page, click, { text: "10,000 items", among: ".page-header p" });
  given.print(within("undo of 10,000 deletions", time, 2000));
  await page.context().close();
}

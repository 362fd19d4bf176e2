// Benchmarks rooms between two browsers on separate hosts. `npm run figures:rooms` prints a table. Arguments
// select rows and their sizes in MB, such as `speed=500 direct-memory=10000`. LARDER_TEST_BINARY should point
// to a release build. Requires root, nftables, and free disk space of twice the largest size.

import { mkdtemp, rm, stat, truncate } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { logIn } from "../tests/browser.mjs";
import { button } from "../tests/locators.mjs";
import { addAnna, startBrowserAt, startNetwork } from "../tests/network.mjs";
import { writeRandom } from "../tests/random.mjs";
import { offer } from "../tests/rooms.mjs";
import { startServerAt } from "../tests/server.mjs";
import { connectBare } from "./bare-channel.mjs";

const sizes = { speed: 300, line: 200, memory: 10_000, "direct-memory": 500 };
const rows = { speed, line, memory, "direct-memory": directMemory };
const selected = (process.argv.length > 2 ? process.argv.slice(2) : Object.keys(rows)).map((one) =>
  one.split("="),
);
if (!selected.every(([name]) => name in rows)) {
  console.error(`The rows are: ${Object.keys(rows).join(" ")}`);
  process.exit(2);
}

const rate = ({ bytesPerSecond }) => `${(bytesPerSecond / 1e6).toFixed(1)} MB/s`;
const growth = ({ grown }) =>
  `sender +${Math.round(grown[0] / 1e6)} MB, receiver +${Math.round(grown[1] / 1e6)} MB`;
const print = (work, larder, baseline, target, isMet) =>
  console.log(`| ${[work, larder, baseline, target, isMet ? "yes" : "**no**"].join(" | ")} |`);

/**
 * Sends a file between two new browsers. `prepare` returns the receiving page and a function that starts the
 * transfer.
 */
async function measure(megabytes, prepare) {
  const size = Math.round(megabytes * 1e6);
  // Nothing on the path compresses, so the rest of a large file can be sparse.
  const path = await writeRandom(join(folder, "Film.bin"), Math.min(size, 500e6));
  await truncate(path, size);
  const browsers = await Promise.all([network.anna, network.ben].map(startBrowserAt));
  let timer;
  try {
    const { page, start } = await prepare(browsers, path);
    const before = browsers.map((one) => one.memory());
    const grown = [0, 0];
    const look = () =>
      browsers.forEach((one, at) => (grown[at] = Math.max(grown[at], one.memory() - before[at])));
    timer = setInterval(look, 500);
    const [begun, lineBefore] = [performance.now(), network.counters().line];
    const [download] = await Promise.all([page.waitForEvent("download", { timeout: 0 }), start()]);
    if ((await stat(await download.path())).size !== size) throw new Error("a part of the file is missing");
    const bytesPerSecond = (1000 * size) / (performance.now() - begun);
    look();
    return { bytesPerSecond, grown, overLine: (network.counters().line - lineBefore) / size };
  } finally {
    clearInterval(timer);
    await Promise.all(browsers.map((one) => one.close()));
  }
}

/**
 * Playwright makes the page retain 60 KB of each request. Only Playwright's own session can turn that off.
 */
function stopRecording(page) {
  return page._connection.toImpl(page).delegate._mainFrameSession._client.send("Network.disable");
}

/** Measures Larder, from the click on *Download* until the file is saved. */
async function inRoom(host, megabytes, { hasChannels = true } = {}) {
  const server = await startServerAt(host);
  const measured = await measure(megabytes, async ([annas, bens], path) => {
    const anna = await annas.open(server.url);
    await logIn(anna, addAnna(host, server));
    await anna.getByRole("link", { name: "Rooms" }).click();
    if (!hasChannels) await bens.context.addInitScript(() => delete window.RTCPeerConnection);
    const page = await bens.open(await offer(anna, path));
    await button(page, "Download").waitFor();
    for (const one of [anna, page]) await one.evaluate(() => navigator.serviceWorker.ready.then(() => {}));
    await stopRecording(anna);
    return { page, start: () => button(page, "Download").click() };
  }).finally(() => server.stop());
  if (hasChannels && measured.overLine > 0.5) throw new Error("the file has not taken the direct path");
  return measured;
}

async function speed(megabytes) {
  const own = await inRoom(network.near, megabytes);
  const bare = await measure(megabytes / 2, connectBare);
  const factor = own.bytesPerSecond / bare.bytesPerSecond;
  const baseline = `bare channel in PairDrop’s way, ${megabytes / 2} MB: ${rate(bare)}; ${growth(bare)}`;
  print(
    `${megabytes} MB, the server nearby`,
    `${rate(own)}, ${factor.toFixed(2)} ×`,
    baseline,
    "≥ 5 ×",
    factor >= 5,
  );
}

async function line(megabytes) {
  const free = network.limitLine("40mbit");
  const own = await inRoom(network.far, megabytes);
  const relay = await inRoom(network.far, megabytes / 5, { hasChannels: false }).finally(free);
  const factor = own.bytesPerSecond / relay.bytesPerSecond;
  const work = `${megabytes} MB directly, the server behind 40 Mbit/s`;
  print(
    work,
    `${rate(own)}, ${factor.toFixed(2)} ×`,
    `relay, ${megabytes / 5} MB: ${rate(relay)}`,
    "≥ 3 ×",
    factor >= 3,
  );
}

async function memory(megabytes) {
  const own = await inRoom(network.near, megabytes);
  print(
    `memory for ${megabytes} MB, relayed`,
    growth(own),
    rate(own),
    "receiver < 30 MB",
    own.grown[1] < 30e6,
  );
}

async function directMemory(megabytes) {
  const own = await inRoom(network.far, megabytes);
  print(
    `memory for ${megabytes} MB, directly`,
    growth(own),
    rate(own),
    "< 100 MB",
    Math.max(...own.grown) < 100e6,
  );
}

const folder = await mkdtemp(join(tmpdir(), "larder-figures-"));
const network = await startNetwork();
try {
  console.log("| work | Larder | beside it | target | met |\n|---|---|---|---|---|");
  for (const [name, megabytes = sizes[name]] of selected) await rows[name](Number(megabytes));
} finally {
  network.stop();
  await rm(folder, { recursive: true, force: true });
}

// Transfer benchmarks. All content is incompressible, and none is sent to the same server twice.

import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { mkdir, readdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { writeRandom } from "../tests/random.mjs";
import { nameAt } from "../tests/server.mjs";

const mebibytes = 1024;
/**
 * How long a competing server may take for the small files. Its rate counts the files that have arrived by
 * then.
 */
const PEER_TIMEOUT_SECONDS = 20;

const run = promisify(execFile);
const speed = (seconds) => `${Math.round(mebibytes / seconds)} MiB/s`;
const times = (factor) => `${factor.toFixed(2)} ×`;

async function secondsOf(work) {
  const start = performance.now();
  await work();
  return (performance.now() - start) / 1000;
}

function curl({ server, anna }, path, ...options) {
  const login = `${anna.user}:${anna.password}`;
  return secondsOf(() =>
    run("curl", ["-sSf", "-u", login, "-o", "/dev/null", ...options, server.url + path]),
  );
}

const writeLarge = (path) => writeRandom(path, mebibytes << 20);

/** Uploads a large file to a new folder with curl, and returns the elapsed time. */
async function putLarge(given, name) {
  const path = join(given.folder, "large.bin");
  await writeLarge(path);
  await given.server.send("MKCOL", `/dav/home/${name}`);
  return curl(given, `/dav/home/${name}/large.bin`, "-T", path);
}

/** Uploads files to a new folder through the app. Returns the time until it reports that all have arrived. */
async function addInBrowser({ server, newPage }, name, paths) {
  await server.send("MKCOL", `/dav/home/${name}`);
  const page = await newPage();
  await page.goto(`${server.url}/p/home/${name}`);
  await page.getByRole("button", { name: "Add", exact: true }).click();
  const choose = page.getByRole("menuitem", { name: "Add files" });
  const [chooser] = await Promise.all([page.waitForEvent("filechooser"), choose.click()]);
  const seconds = await secondsOf(async () => {
    await chooser.setFiles(paths);
    const isDone = () =>
      [...document.querySelectorAll(".panel h2, .panel h3")].some((title) =>
        /^Added/.test(title.textContent),
      );
    await page.waitForFunction(isDone, undefined, { polling: 50 });
  });
  await page.context().close();
  const { total } = await (await server.send("GET", `/api/projects/home/entries?path=${name}`)).json();
  if (total !== paths.length) throw new Error(`${total} of ${paths.length} files have arrived`);
  return seconds;
}

export async function upload(given) {
  const path = join(given.folder, "large.bin");
  const rounds = [];
  for (let round = 0; round < 3; round++) {
    const plain = await putLarge(given, `Curl${round}`);
    await writeLarge(path);
    rounds.push({ plain, own: await addInBrowser(given, `Browser${round}`, [path]) });
  }
  await rm(path);
  const { plain, own } = rounds.sort((one, other) => one.plain / one.own - other.plain / other.own)[1];
  given.print({
    work: "upload of 1 GiB from the browser, median of 3",
    larder: `${speed(own)}, ${times(plain / own)}`,
    beside: [`curl ${speed(plain)}`],
    target: "≥ 0.7 × curl",
    isMet: plain / own >= 0.7,
  });
}

export async function small(given) {
  const count = 2000;
  const paths = Array.from({ length: count }, (_, at) => join(given.folder, nameAt(at)));
  for (const path of paths) await writeFile(path, randomBytes(4096));
  const own = count / (await addInBrowser(given, "Small", paths));
  const rates = {};
  for (const { name, url, root, upload } of given.peers) {
    await mkdir(join(root, name));
    const page = await given.newPage();
    await page.goto(`${url}/${name}/`);
    let arrived = 0;
    const seconds = await secondsOf(async () => {
      await upload(page, paths);
      const end = performance.now() + PEER_TIMEOUT_SECONDS * 1000;
      while (arrived < count && performance.now() < end) {
        await setTimeout(100);
        // copyparty keeps an empty file and a partial file for each upload in progress.
        const names = await readdir(join(root, name));
        arrived = names.length - 2 * names.filter((one) => one.endsWith(".PARTIAL")).length;
      }
    });
    rates[name] = arrived / seconds;
    await page.context().close();
  }
  given.print({
    work: "upload of 2,000 files of 4 KiB",
    larder: `${Math.round(own)} files/s${rates.copyparty ? `, ${times(own / rates.copyparty)}` : ""}`,
    beside: Object.entries(rates).map(([name, rate]) => `${name} ${Math.round(rate)} files/s`),
    target: "≥ 3 × copyparty",
    isMet: rates.copyparty ? own >= 3 * rates.copyparty : undefined,
  });
}

/** Runs in the browser. Returns a 12 MP photo in base64, with as much noise as a phone's camera produces. */
function photo() {
  const canvas = Object.assign(document.createElement("canvas"), { width: 4000, height: 3000 });
  const context2d = canvas.getContext("2d");
  const pixels = context2d.createImageData(4000, 3000);
  for (let at = 0; at < 4000 * 3000; at++) {
    const [x, y, grain] = [at % 4000, at / 4000, Math.random() * 18];
    pixels.data.set([x / 20 + grain, y / 15 + grain, 120 + 90 * Math.sin((x + y) / 90) + grain, 255], at * 4);
  }
  context2d.putImageData(pixels, 0, 0);
  return canvas.toDataURL("image/jpeg", 0.9).split(",")[1];
}

export async function thumbnails({ server, newPage, print }) {
  const count = 60;
  const page = await newPage();
  const jpeg = Buffer.from(await page.evaluate(photo), "base64");
  await page.context().close();
  await server.send("MKCOL", "/dav/home/Photos");
  // Trailing bytes give each copy a different hash.
  for (let at = 0; at < count; at++)
    await server.put(`Photos/${at}.jpg`, Buffer.concat([jpeg, randomBytes(8)]));
  let next = 0;
  const request = async () => {
    while (next < count) {
      await (
        await server.send("GET", `/api/projects/home/files/Photos/${next++}.jpg?thumb=256`)
      ).arrayBuffer();
    }
  };
  // As many parallel requests as a browser makes.
  const rate = count / (await secondsOf(() => Promise.all(Array.from({ length: 6 }, request))));
  const work = `thumbnails of 12 MP photos of ${(jpeg.length / 1e6).toFixed(1)} MB`;
  print({ work, larder: `${rate.toFixed(1)} a second`, target: "≥ 20 a second", isMet: rate >= 20 });
}

export async function zip(given) {
  await putLarge(given, "Zip");
  const status = () => readFileSync(`/proc/${given.server.pid}/status`, "utf8");
  const memory = () => Number(status().match(/RssAnon:\s*(\d+)/)[1]) / 1024;
  const [plain, zipped] = [[], []];
  let growth = 0;
  for (let round = 0; round < 3; round++) {
    plain.push(await curl(given, "/api/projects/home/files/Zip/large.bin"));
    const before = memory();
    const timer = setInterval(() => (growth = Math.max(growth, memory() - before)), 20);
    zipped.push(await curl(given, "/api/projects/home/files/Zip?zip").finally(() => clearInterval(timer)));
  }
  const factor = Math.min(...plain) / Math.min(...zipped);
  given.print({
    work: "zip of 1 GiB, best of 3",
    larder: `${speed(Math.min(...zipped))}, ${times(factor)}, ${Math.round(growth)} MiB more memory`,
    beside: [`GET ${speed(Math.min(...plain))}`],
    target: "≥ 0.8 × GET, ≤ 64 MiB more memory",
    isMet: factor >= 0.8 && growth <= 64,
  });
}

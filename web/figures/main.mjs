// Benchmarks the app against copyparty and dufs, where they have a comparable page. `npm run figures` prints
// a table, and arguments select rows. LARDER_TEST_BINARY should point to a release build. COPYPARTY_BIN and
// DUFS_BIN locate the other servers if they are not in PATH. Requires curl and 10 GiB of disk space.

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { logIn, startBrowser } from "../tests/browser.mjs";
import { startServer } from "../tests/server.mjs";
import * as folders from "./folders.mjs";
import { startPeers } from "./peers.mjs";
import * as transfers from "./transfers.mjs";

const { first, large, live, past, undo } = folders;
const { upload, small, thumbnails, zip } = transfers;
const rows = { first, live, past, undo, thumbnails, small, upload, zip, large };
const selected = process.argv.length > 2 ? process.argv.slice(2) : Object.keys(rows);
if (!selected.every((name) => name in rows)) {
  console.error(`The rows are: ${Object.keys(rows).join(" ")}`);
  process.exit(2);
}

/** Prints a row. `baseline` is the other servers' result for the same work. */
function print({ work, larder, beside: baseline = [], target, isMet }) {
  const met = isMet === undefined ? "no peer" : isMet ? "yes" : "**no**";
  console.log(`| ${[work, larder, baseline.join("; "), target, met].join(" | ")} |`);
}

const folder = await mkdtemp(join(tmpdir(), "larder-figures-"));
const [server, browser, peers] = await Promise.all([startServer(), startBrowser(), startPeers(folder)]);
try {
  const anna = await server.addUser("anna");
  const loginPage = await browser.open(server.url);
  await logIn(loginPage, anna);
  const cookies = await loginPage.context().cookies();
  await loginPage.context().close();
  /** Returns a blank page with empty caches, logged in as Anna. */
  const newPage = async () => {
    const page = await browser.open("about:blank");
    await page.context().addCookies(cookies);
    return page;
  };
  console.log("| work | Larder | beside it | target | met |\n|---|---|---|---|---|");
  for (const name of selected) {
    await rows[name]({ server, anna, peers, folder, newPage, print }).catch((error) => {
      console.error(`${name}: ${error.stack}`);
      process.exitCode = 1;
    });
  }
} finally {
  peers.forEach((peer) => peer.stop());
  await Promise.all([browser.close(), server.stop()]);
  await rm(folder, { recursive: true, force: true });
}

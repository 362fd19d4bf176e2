// Runs real devices for a test file. Each logs in with its own home directory.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { firstLines, binary } from "./server.mjs";

/** How long to wait for an expected state. */
const TIMEOUT_MS = 60_000;

/** Logs in a device called `name` as `{ user, password }`. */
export async function startDevice(server, { user, password }, name) {
  const home = await mkdtemp(join(tmpdir(), "larder-device-"));
  const env = { PATH: process.env.PATH, HOME: home, XDG_RUNTIME_DIR: home };
  const start = (...words) => promisify(execFile)(binary, words, { env });
  const logIn = start("login", server.url, "--user", user, "--device", name, "--password-stdin");
  logIn.child.stdin.end(password);
  await logIn;
  const folder = join(home, "Shared");
  await mkdir(folder);
  let running;
  const device = {
    /** The folder that it mounts or publishes. */
    folder,
    env,
    path: (...names) => join(folder, ...names),
    /** Runs a command and returns its output. */
    ask: async (...words) => JSON.parse((await start("--json", ...words)).stdout),
    /** Starts a long-running command, and waits until it is ready. */
    async begin(...words) {
      running = spawn(binary, words, { env });
      await firstLines(running, /\n/);
    },
    /** Stops the long-running command. */
    async end() {
      if (running?.exitCode !== null) return;
      running.kill();
      await once(running, "exit");
    },
    async stop() {
      await device.end();
      await rm(home, { recursive: true, force: true });
    },
  };
  return device;
}

/** Polls until `read` returns `expected`. */
export async function until(read, expected) {
  for (const end = Date.now() + TIMEOUT_MS; ; await setTimeout(100)) {
    try {
      return assert.deepEqual(await read(), expected);
    } catch (error) {
      if (Date.now() > end) throw error;
    }
  }
}

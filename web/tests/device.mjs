// Runs real devices for a test file: each logs in with a home directory of its own.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { firstLines, program } from "./server.mjs";

/** The longest wait for a state, in milliseconds. */
const patience = 60_000;

/** Logs a device called `name` in as `{ user, password }`. */
export async function startDevice(server, { user, password }, name) {
  const home = await mkdtemp(join(tmpdir(), "larder-device-"));
  const env = { PATH: process.env.PATH, HOME: home, XDG_RUNTIME_DIR: home };
  const start = (...words) => promisify(execFile)(program, words, { env });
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
    /** Runs a command, and returns its answer. */
    ask: async (...words) => JSON.parse((await start("--json", ...words)).stdout),
    /** Starts a command that keeps running, and waits until it is ready. */
    async begin(...words) {
      running = spawn(program, words, { env });
      await firstLines(running, /\n/);
    },
    /** Ends that command. */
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

/** Waits until `look` returns `expected`. */
export async function until(look, expected) {
  for (const end = Date.now() + patience; ; await setTimeout(100)) {
    try {
      return assert.deepEqual(await look(), expected);
    } catch (error) {
      if (Date.now() > end) throw error;
    }
  }
}

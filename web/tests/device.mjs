// Runs real devices. Each logs in with its own home directory.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { firstLines, binary } from "./server.mjs";

/** Logs in a device called `name` as `{ user, password }`. */
export async function startDevice(server, { user, password }, name) {
  const home = await mkdtemp(join(tmpdir(), "larder-device-"));
  const env = { PATH: process.env.PATH, HOME: home, XDG_RUNTIME_DIR: home };
  const start = (...words) => promisify(execFile)(binary, words, { env });
  const logIn = start("login", server.url, "--user", user, "--device", name, "--password-stdin");
  logIn.child.stdin.end(password);
  await logIn;
  const folder = join(home, "Larder");
  await mkdir(folder);
  let running;
  const device = {
    /** The folder that it mounts or publishes. */
    folder,
    env,
    path: (...names) => join(folder, ...names),
    /** Runs a command and returns its output. */
    ask: async (...words) => JSON.parse((await start("--json", ...words)).stdout),
    /** Starts a long-running command, and returns its process. */
    spawn(...words) {
      running = spawn(binary, words, { env });
      return running;
    },
    /** Starts a long-running command, and waits until it is ready. */
    begin: (...words) => firstLines(device.spawn(...words), /\n/),
    /** Stops the long-running command. */
    async end() {
      if (running?.exitCode !== null || running.signalCode) return;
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

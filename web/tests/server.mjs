// Starts a real server with an empty drive for a test file. Set LARDER_BIN to the program; otherwise, the one
// that `cargo build` made is used.

import { execFile, spawn } from "node:child_process";
import { writeFileSync } from "node:fs";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

const run = promisify(execFile);
const built = fileURLToPath(new URL("../../../../target/debug/larder", import.meta.url));
export const program = process.env.LARDER_BIN ?? built;

/** True in the soak tier, which uses larger files and waits out real timeouts. */
export const isScaledUp = Number(process.env.LARDER_TEST_SCALE) > 1;

export const nameAt = (place) => `file-${String(place).padStart(6, "0")}.txt`;

/** Starts a server. `options` are further arguments of `larder up`. */
export const startServer = (...options) => startServerAt({ address: "127.0.0.1", enter: [] }, ...options);

/** Does the same on a host of `network.mjs`. With an address that others can reach, the server has HTTPS. */
export async function startServerAt(host, ...options) {
  const folder = await mkdtemp(join(tmpdir(), "larder-web-"));
  const env = { ...process.env, HOME: folder, XDG_RUNTIME_DIR: folder };
  for (const name of ["XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_CACHE_HOME", "XDG_STATE_HOME"])
    delete env[name];
  const own = ["--data", join(folder, "data")];
  let child, ended;
  function start(address) {
    const [first, ...rest] = [...host.enter, program, ...own];
    child = spawn(first, [...rest, "up", "--no-mount", "--listen", address, ...options], { env });
    ended = new Promise((resolve) => child.once("exit", resolve));
    return firstLines(child);
  }
  const said = await start(`${host.address}:0`);
  const url = said.match(new RegExp(`https?://${host.address}:\\d+`))[0];
  const password = said.match(/password (\S+)/)[1];
  const server = {
    url,
    pid: child.pid,
    data: join(folder, "data"),
    admin: { user: "admin", password },
    /** Sends a request of a program, such as one over WebDAV. Throws for an error. */
    async send(method, path, { body, headers, by = server.admin } = {}) {
      const basic = Buffer.from(`${by.user}:${by.password}`).toString("base64");
      const all = { Authorization: `Basic ${basic}`, ...headers };
      const isJson = body && typeof body === "object" && !(body instanceof Uint8Array);
      if (isJson) all["Content-Type"] = "application/json";
      const sent = isJson ? JSON.stringify(body) : body;
      const response = await fetch(url + path, { method, headers: all, body: sent });
      if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${await response.text()}`);
      return response;
    },
    put: (path, content = path) => server.send("PUT", `/dav/home/${encodeURI(path)}`, { body: content }),
    /** Adds a user with access to `home`. */
    async addUser(user, role = "editor") {
      const added = { user, password: `${user}'s long password` };
      await server.send("POST", "/api/users", { body: { name: user, password: added.password, role } });
      return added;
    },
    /** Changes files in `home`, in as few requests as possible. Throws if a change is refused. */
    async change(deltas, by) {
      for (let at = 0; at < deltas.length; at += 1000) {
        const body = { deltas: deltas.slice(at, at + 1000) };
        const { results } = await (
          await server.send("POST", "/api/projects/home/changes", { by, body })
        ).json();
        const refused = results.find(({ problem }) => problem);
        if (refused) throw new Error(refused.problem.what);
      }
    },
    /** Adds a folder with `count` empty files, whose names `nameAt` returns. */
    async fill(name, count) {
      // `larder sync` sends many in one commit. The API would take minutes for 100,000.
      const local = join(folder, name);
      await mkdir(local);
      for (let at = 0; at < count; at++) writeFileSync(join(local, nameAt(at)), "");
      const logIn = run(program, ["login", url, "--user", "admin", "--password-stdin"], { env });
      logIn.child.stdin.end(server.admin.password);
      await logIn;
      await run(program, ["sync", local, `home/${name}`], { env, maxBuffer: Infinity });
    },
    /** Ends the server, waits for `meanwhile`, and starts it at the same address. */
    async restart(meanwhile) {
      child.kill();
      await ended;
      await meanwhile();
      await start(new URL(url).host);
    },
    async stop() {
      child.kill();
      await ended;
      await rm(folder, { recursive: true, force: true });
    },
  };
  return server;
}

/** Returns what the program prints until it is ready. */
export function firstLines(child, ready = /Ready\./) {
  return new Promise((resolve, reject) => {
    let text = "";
    const read = (data) => {
      text += data;
      if (ready.test(text)) resolve(text);
    };
    child.stdout.on("data", read);
    child.stderr.on("data", read);
    child.once("exit", (code) => reject(new Error(`the server ended with ${code}: ${text}`)));
  });
}

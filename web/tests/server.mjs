// Starts a real server with an empty drive. Set LARDER_TEST_BINARY to choose the binary. The default is the
// one from `cargo build`.

import { execFile, spawn } from "node:child_process";
import { writeFileSync } from "node:fs";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

const run = promisify(execFile);
const debugBinary = fileURLToPath(new URL("../../target/debug/larder", import.meta.url));
export const binary = process.env.LARDER_TEST_BINARY ?? debugBinary;

/** True in the soak tier, which uses larger files and waits out real timeouts. */
export const isScaledUp = Number(process.env.LARDER_TEST_SCALE) > 1;

export const nameAt = (index) => `file-${String(index).padStart(6, "0")}.txt`;

/** Starts a server. `options` are extra arguments for `larder up`. */
export const startServer = (...options) => startServerAt({ address: "127.0.0.1", enter: [] }, ...options);

/** Starts a server on a host from `network.mjs`. On a non-loopback address, the server uses HTTPS. */
export async function startServerAt(host, ...options) {
  const folder = await mkdtemp(join(tmpdir(), "larder-web-"));
  const env = { ...process.env, HOME: folder, XDG_RUNTIME_DIR: folder };
  for (const name of ["XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_CACHE_HOME", "XDG_STATE_HOME"])
    delete env[name];
  const own = ["--data", join(folder, "data")];
  let child, exited;
  function start(address) {
    const [first, ...rest] = [...host.enter, binary, ...own];
    child = spawn(first, [...rest, "up", "--no-mount", "--listen", address, ...options], { env });
    exited = new Promise((resolve) => child.once("exit", resolve));
    return firstLines(child);
  }
  const output = await start(`${host.address}:0`);
  const url = output.match(/https?:\/\/[^/]+/)[0];
  const password = output.match(/password (\S+)/)[1];
  const server = {
    url,
    pid: child.pid,
    data: join(folder, "data"),
    admin: { user: "admin", password },
    /** Sends a request as a non-browser client, for example over WebDAV. Throws on an error status. */
    async send(method, path, { body, headers, by = server.admin } = {}) {
      const basic = Buffer.from(`${by.user}:${by.password}`).toString("base64");
      const all = { Authorization: `Basic ${basic}`, ...headers };
      const isJson = body && typeof body === "object" && !(body instanceof Uint8Array);
      if (isJson) all["Content-Type"] = "application/json";
      const sent = isJson ? JSON.stringify(body) : body;
      const response = await fetch(url + path, { method, headers: all, body: sent });
      if (response.ok) return response;

      const error = new Error(`${method} ${path}: ${response.status} ${await response.text()}`);
      throw Object.assign(error, { status: response.status });
    },
    json: async (path, by) => (await server.send("GET", path, { by })).json(),
    /** Returns the content of a file in `home`, or `undefined` if there is none. `path` is part of a URL. */
    async bytes(path) {
      try {
        const response = await server.send("GET", `/dav/home/${path}`);
        return Buffer.from(await response.arrayBuffer());
      } catch (error) {
        if (error.status === 404) return undefined;
        throw error;
      }
    },
    text: async (path) => (await server.bytes(path))?.toString(),
    put: (path, content = path) => server.send("PUT", `/dav/home/${encodeURI(path)}`, { body: content }),
    /** Adds a user with access to `home`. */
    async addUser(user, role = "editor") {
      const added = { user, password: `${user}'s long password` };
      await server.send("POST", "/api/users", { body: { name: user, password: added.password, role } });
      return added;
    },
    /** Changes files in `home`, in as few requests as possible. Throws if a change is rejected. */
    async change(deltas, by) {
      for (let at = 0; at < deltas.length; at += 1000) {
        const body = { deltas: deltas.slice(at, at + 1000) };
        const { results } = await (
          await server.send("POST", "/api/projects/home/changes", { by, body })
        ).json();
        const rejected = results.find(({ problem }) => problem);
        if (rejected) throw new Error(rejected.problem.message);
      }
    },
    /** Adds a folder with `count` empty files, whose names `nameAt` returns. */
    fill: (name, count) =>
      server.addFolder(name, (local) => {
        for (let at = 0; at < count; at++) writeFileSync(join(local, nameAt(at)), "");
      }),
    /** Adds a folder with the files that `write` puts into a local folder. */
    async addFolder(name, write) {
      // `larder sync` sends many in one commit. The API would take minutes for 100,000.
      const local = join(folder, name);
      await mkdir(local);
      write(local);
      const logIn = run(binary, ["login", url, "--user", "admin", "--password-stdin"], { env });
      logIn.child.stdin.end(server.admin.password);
      await logIn;
      await run(binary, ["sync", local, `home/${name}`], { env, maxBuffer: Infinity });
    },
    /** Stops the server, awaits `meanwhile`, and restarts it at the same address. */
    async restart(meanwhile) {
      child.kill();
      await exited;
      await meanwhile();
      await start(new URL(url).host);
    },
    async stop() {
      child.kill();
      await exited;
      await rm(folder, { recursive: true, force: true });
    },
  };
  return server;
}

/** Returns the process's output up to the point where it is ready. */
export function firstLines(child, ready = /Ready\./) {
  return new Promise((resolve, reject) => {
    let text = "";
    const read = (data) => {
      text += data;
      if (ready.test(text)) resolve(text);
    };
    child.stdout.on("data", read);
    child.stderr.on("data", read);
    child.once("error", reject);
    child.once("exit", (code) => reject(new Error(`the server ended with ${code}: ${text}`)));
  });
}

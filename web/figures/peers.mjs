// Starts whichever competing servers are installed, with default settings and no login. Both serve `peers/`.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir } from "node:fs/promises";
import { createServer } from "node:net";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";

const kinds = {
  copyparty: {
    source: "pip install copyparty",
    options: (root, port) => ["-q", "-i", "127.0.0.1", "-p", port, "-v", `${root}::rw`],
    async upload(page, paths) {
      await page.locator("#opa_up").click();
      await page.locator("#file1").setInputFiles(paths);
      await page.locator("#modal-ok").click();
    },
  },
  dufs: {
    source: "cargo install dufs",
    options: (root, port) => [root, "-A", "-b", "127.0.0.1", "-p", port],
    upload: (page, paths) => page.locator("#file").setInputFiles(paths),
  },
};

export async function startPeers(folder) {
  const root = join(folder, "peers");
  await mkdir(root);
  const peers = [];
  for (const [name, { source, options, upload }] of Object.entries(kinds)) {
    const port = await freePort();
    const program = process.env[`${name.toUpperCase()}_BIN`] ?? name;
    const env = { ...process.env, XDG_CONFIG_HOME: folder };
    const child = spawn(program, options(root, port), { env, stdio: "ignore" }).on("error", () => {});
    const url = `http://127.0.0.1:${port}`;
    const isRunning = () => child.pid !== undefined && child.exitCode === null;
    while (isRunning() && !(await fetch(url).catch(() => false))) await setTimeout(100);
    if (isRunning()) peers.push({ name, url, root, upload, stop: () => child.kill("SIGKILL") });
    else console.error(`${name} does not start, and is left out: \`${source}\` installs it`);
  }
  return peers;
}

async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return String(port);
}

// A home network with two hosts behind one public IP address, and a remote server. Each has its own network
// namespace, which is removed when this process exits. Requires root, iproute2 and nftables.
//
//   anna 192.168.77.10 ─┬─ router 198.18.77.2 ── link ── server 198.18.77.1
//   ben  192.168.77.11 ─┘

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, readdirSync } from "node:fs";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { chromium } from "@playwright/test";
import { chromiumPath, openPage } from "./browser.mjs";

async function startHost(address) {
  const namespaceProcess = spawn("unshare", ["--net", "sh", "-c", "ip link set lo up; echo; exec cat"]);
  await once(namespaceProcess.stdout, "data");
  const enter = ["nsenter", `--net=/proc/${namespaceProcess.pid}/ns/net`];
  const run = (script) => execFileSync(enter[0], [enter[1], "sh", "-ec", script], { encoding: "utf8" });
  // Chromium aborts its requests when a new IP address appears, as IPv6 addresses do after a delay.
  run("echo 1 > /proc/sys/net/ipv6/conf/default/disable_ipv6 || true");
  return { address, enter, run, pid: namespaceProcess.pid, stop: () => namespaceProcess.stdin.end() };
}

function bytesTo({ pid }, device) {
  return Number(readFileSync(`/proc/${pid}/net/dev`, "utf8").match(new RegExp(`${device}:\\s*(\\d+)`))[1]);
}

export async function startNetwork() {
  const all = await Promise.all(
    ["198.18.77.1", "198.18.77.2", "192.168.77.10", "192.168.77.11"].map(startHost),
  );
  const [far, router, anna, ben] = all;
  const near = { ...router, address: "192.168.77.1" };
  const raise = ({ address }, name) => `ip address add ${address}/24 dev ${name}; ip link set ${name} up`;
  router.run(`
    ip link add line type veth peer name line netns ${far.pid}; ${raise(router, "line")}
    ip link add home type bridge mcast_snooping 0; ${raise(near, "home")}
    echo 1 > /proc/sys/net/ipv4/ip_forward
    nft 'add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }'
    nft add rule ip nat out oifname line masquerade`);
  far.run(raise(far, "line"));
  for (const host of [anna, ben]) {
    const port = `port${host.pid}`;
    router.run(
      `ip link add ${port} type veth peer name home netns ${host.pid}; ip link set ${port} master home up`,
    );
    host.run(`${raise(host, "home")}; ip route add default via ${near.address}`);
  }
  return {
    far,
    anna,
    ben,
    /** For a server on the home network. */
    near,
    /**
     * Returns the bytes that the home network has received from the server's link, and Ben's total from any
     * source.
     */
    counters: () => ({ line: bytesTo(router, "line"), ben: bytesTo(ben, "home") }),
    /**
     * Limits the link to a rate in each direction, such as `40mbit`. Returns a function that removes the
     * limit.
     */
    limitLine(rate) {
      for (const end of [far, router])
        end.run(`tc qdisc replace dev line root tbf rate ${rate} burst 64kb latency 50ms`);
      return () => [far, router].forEach((end) => end.run("tc qdisc delete dev line root"));
    },
    /** Drops packets from Anna to Ben, as a guest network would. Returns a function that restores them. */
    separate() {
      ben.run(`
        nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }'
        nft add rule ip wall in ip saddr ${anna.address} drop`);
      return () => ben.run("nft delete table ip wall");
    },
    stop: () => all.forEach((host) => host.stop()),
  };
}

/** Adds a user to the server on `host`, which this process cannot reach directly. */
export function addAnna(host, { url, admin }) {
  const body = JSON.stringify({ name: "anna", password: "a long password", role: "editor" });
  host.run(`curl -sSfk --noproxy '*' -u admin:${admin.password} --json '${body}' ${url}/api/users`);
  return { user: "anna", password: "a long password" };
}

/**
 * Starts a browser on a host. It gets a profile on disk, because it would otherwise keep its storage in
 * memory.
 */
export async function startBrowserAt({ enter }) {
  const folder = await mkdtemp(join(tmpdir(), "larder-browser-"));
  const executablePath = join(folder, "chromium");
  const script = `#!/bin/sh\necho $$ > ${folder}/pid\nexec ${enter.join(" ")} ${chromiumPath} "$@"\n`;
  await writeFile(executablePath, script, { mode: 0o755 });
  const context = await chromium.launchPersistentContext(join(folder, "profile"), {
    executablePath,
    args: ["--ignore-certificate-errors", "--no-proxy-server"],
    locale: "en-GB",
    reducedMotion: "reduce",
  });
  const pid = readFileSync(join(folder, "pid"), "utf8").trim();
  return {
    context,
    open: (url) => openPage(context, url),
    /** Returns the memory used by all of the browser's processes in bytes, excluding the page cache. */
    memory: () => memoryOf(pid),
    async close() {
      await context.close();
      await rm(folder, { recursive: true, force: true });
    },
  };
}

function memoryOf(session) {
  let bytes = 0;
  for (const pid of readdirSync("/proc").filter(Number)) {
    try {
      if (readFileSync(`/proc/${pid}/stat`, "utf8").split(") ").pop().split(" ")[3] !== session) continue;
      const status = readFileSync(`/proc/${pid}/status`, "utf8");
      for (const [, kibibytes] of status.matchAll(/Rss(?:Anon|Shmem):\s*(\d+)/g)) bytes += kibibytes * 1024;
    } catch {
      // The process has just exited.
    }
  }
  return bytes;
}

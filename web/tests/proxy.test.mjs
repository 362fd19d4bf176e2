// The app at a subpath of a shared host.

import { once } from "node:events";
import { createServer, request } from "node:http";
import { connect } from "node:net";
import { expect } from "@playwright/test";
import { expectNoFaults } from "./assertions.mjs";
import { uploadWithShortcut } from "./browser.mjs";
import { householdTest } from "./fixtures.mjs";
import { pages, withPage } from "./household.mjs";
import { link } from "./locators.mjs";

const test = householdTest.extend({
  reverseProxy: async ({}, use) => {
    const reverseProxy = await startProxy();
    await use(reverseProxy);
    reverseProxy.close();
  },

  url: ({ reverseProxy }, use) => use(`http://127.0.0.1:${reverseProxy.address().port}/drive`),
  serverArgs: ({ url }, use) => use(["--public-url", url, "--trusted-proxy", "127.0.0.1"]),
});

/** A tenth of what Cloudflare Tunnel allows. */
const MAX_BODY_BYTES = 10e6;
const forwarded = { "X-Forwarded-For": "192.0.2.1", "X-Forwarded-Proto": "http" };

/**
 * Starts a proxy that strips `/drive` from URLs and serves nothing else. Set `port` before using it. For each
 * method in `lateMethods`, the next response for an upload is replaced by Cloudflare's timeout.
 */
async function startProxy() {
  const inner = (path) => path.match(/^\/drive(\/.*)/)?.[1];
  const proxy = createServer((asked, answer) => {
    const { method, url } = asked;
    const headers = { ...asked.headers, ...forwarded };
    if (!inner(url)) return answer.writeHead(404).end();
    if (headers["content-length"] > MAX_BODY_BYTES) return answer.writeHead(413).end();
    const passed = request({ host: "127.0.0.1", port: proxy.port, method, headers, path: inner(url) });
    passed.on("response", (said) => {
      if (url.includes("/api/tus") && proxy.lateMethods.delete(method)) {
        said.resume();
        answer.writeHead(524, { "Content-Type": "text/html" }).end("<h1>A timeout occurred</h1>");
      } else {
        said.pipe(answer.writeHead(said.statusCode, said.headers));
      }
    });
    asked.pipe(passed.on("error", () => answer.destroy()));
  });
  proxy.lateMethods = new Set();
  proxy.on("upgrade", ({ url, headers }, socket) => {
    const lines = Object.entries({ ...headers, ...forwarded }).map(
      ([name, value]) => `${name}: ${value}\r\n`,
    );
    const passed = connect(proxy.port, "127.0.0.1").on("error", () => socket.destroy());
    passed.write(`GET ${inner(url)} HTTP/1.1\r\n${lines.join("")}\r\n`);
    socket
      .on("error", () => passed.destroy())
      .pipe(passed)
      .pipe(socket);
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  return proxy;
}

test("the app works at a subpath behind a proxy", async ({ server, reverseProxy, url, anna, openAs }) => {
  reverseProxy.port = new URL(server.url).port;
  const page = await openAs(anna, `${url}/p/home/Renovation`);
  for (const one of Object.values(pages)) await withPage(page, { ...one, at: `/drive${one.at}` }, () => {});

  await link(page, "Rowing club").click();
  await expect(page.getByText("Nothing here yet")).toBeVisible();
  // Large enough to be uploaded in parts, at URLs that the server provides.
  await uploadWithShortcut(page, {
    name: "Film.bin",
    mimeType: "text/plain",
    buffer: Buffer.alloc(17 << 20),
  });
  await expect(link(page, "Film.bin")).toBeVisible();
  await server.send("PUT", "/dav/Rowing%20club/Live.txt", { by: anna, body: "x" });
  await expect(link(page, "Live.txt")).toBeVisible();
  await page.reload();
  await expect(link(page, "Live.txt")).toBeVisible();
  await page.keyboard.press("Control+a");
  const download = page.getByRole("button", { name: "Download" });
  const [archive] = await Promise.all([page.waitForEvent("download"), download.click()]);
  expect(await archive.failure()).toBeNull();
  await expect(page).toHaveURL(`${url}/p/Rowing%20club`);
  expectNoFaults(page);
});

test("an upload continues after a tunnel's timeout", async ({ server, reverseProxy, url, anna, openAs }) => {
  reverseProxy.port = new URL(server.url).port;
  const page = await openAs(anna, `${url}/p/Rowing%20club`);
  await expect(page.getByText("Nothing here yet")).toBeVisible();
  reverseProxy.lateMethods = new Set(["POST", "PATCH"]);

  await uploadWithShortcut(page, {
    name: "Film.bin",
    mimeType: "text/plain",
    buffer: Buffer.alloc(17 << 20),
  });

  await expect(link(page, "Film.bin")).toBeVisible();
  expect([...reverseProxy.lateMethods]).toEqual([]);
});

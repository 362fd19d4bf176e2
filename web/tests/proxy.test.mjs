// The app at a subpath of a shared host.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { connect } from "node:net";
import { test } from "node:test";
import { uploadWithShortcut, assertNoFaults, logIn, startBrowser } from "./browser.mjs";
import { withPage, seedDrive, pages } from "./household.mjs";
import { startServer } from "./server.mjs";

const named = (page, name) => page.getByRole("link", { name, exact: true });

const forwarded = { "X-Forwarded-For": "192.0.2.1", "X-Forwarded-Proto": "http" };

/** Starts a proxy that strips `/drive` from URLs and serves nothing else. Set `port` before using it. */
async function startProxy() {
  const inner = (path) => path.match(/^\/drive(\/.*)/)?.[1];
  const proxy = createServer((asked, answer) => {
    const { method, url } = asked;
    const headers = { ...asked.headers, ...forwarded };
    if (!inner(url)) return answer.writeHead(404).end();
    const passed = request({ host: "127.0.0.1", port: proxy.port, method, headers, path: inner(url) });
    passed.on("response", (said) => said.pipe(answer.writeHead(said.statusCode, said.headers)));
    asked.pipe(passed.on("error", () => answer.destroy()));
  });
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

test("the app works at a subpath behind a proxy", async (t) => {
  const [proxy, browser] = await Promise.all([startProxy(), startBrowser()]);
  const url = `http://127.0.0.1:${proxy.address().port}/drive`;
  const behind = await startServer("--public-url", url, "--trusted-proxy", "127.0.0.1");
  t.after(() => Promise.all([browser.close(), behind.stop(), proxy.close()]));
  proxy.port = new URL(behind.url).port;
  const { anna } = await seedDrive(behind, browser);
  const page = await browser.open(`${url}/p/home/Renovation`);
  await logIn(page, anna);
  for (const one of Object.values(pages)) await withPage(page, { ...one, at: `/drive${one.at}` }, () => {});

  await named(page, "Rowing club").click();
  await page.getByText("Nothing here yet").waitFor();
  // Large enough to be uploaded in parts, at URLs that the server provides.
  await uploadWithShortcut(page, {
    name: "Film.bin",
    mimeType: "text/plain",
    buffer: Buffer.alloc(17 << 20),
  });
  await named(page, "Film.bin").waitFor();
  await behind.send("PUT", "/dav/Rowing%20club/Live.txt", { by: anna, body: "x" });
  await named(page, "Live.txt").waitFor();
  await page.reload();
  await named(page, "Live.txt").waitFor();
  await page.keyboard.press("Control+a");
  const download = page.getByRole("button", { name: "Download" });
  const [archive] = await Promise.all([page.waitForEvent("download"), download.click()]);
  assert.equal(await archive.failure(), null);
  assert.equal(page.url(), `${url}/p/Rowing%20club`);
  assertNoFaults(page);
});

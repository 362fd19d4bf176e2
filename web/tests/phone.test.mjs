// Phones: logging in with a QR code, installing the app, sharing photos to it, and going offline. The server
// is behind a proxy, at a subpath.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtemp, rm, utimes, writeFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { assertAccessible, assertNoFaults, closeWithEscape, logIn, startBrowser } from "./browser.mjs";
import { startServer } from "./server.mjs";

let server, browser, proxy, folder, anna;
const phone = { size: "phone" };

before(async () => {
  [server, browser, folder] = await Promise.all([
    startServer("--trusted-proxy", "127.0.0.1"),
    startBrowser(),
    mkdtemp(join(tmpdir(), "larder-phone-")),
  ]);
  proxy = await startProxy();
  anna = await server.addUser("anna");
});
after(async () => {
  await browser?.close();
  proxy?.stop();
  await server?.stop();
  await rm(folder, { recursive: true, force: true });
});

/**
 * Forwards requests under `/files`. With `isUpgraded`, the app's files have new names, as after an upgrade.
 */
async function startProxy() {
  const sockets = new Set();
  const own = { isDown: false, isUpgraded: false, asked: [] };
  const forward = (from, more) => {
    const headers = {
      ...from.headers,
      "x-forwarded-prefix": "/files",
      "x-forwarded-for": "192.0.2.7",
      ...more,
    };
    own.asked.push(`${from.url} ${from.headers.referer}`);
    const path = from.url.replace("/files", "").replace(".next.js", ".js");
    return request(server.url + path, { method: from.method, headers }).on("error", () => from.destroy());
  };
  const listener = createServer((from, to) => {
    const isRenamed = own.isUpgraded && !from.url.includes("/api/");
    from
      .pipe(forward(from, isRenamed && { "accept-encoding": "identity" }))
      .on("response", async (answer) => {
        const { "content-length": _, ...headers } = answer.headers;
        to.writeHead(answer.statusCode, headers);
        if (!isRenamed || !/html|javascript/.test(headers["content-type"])) return answer.pipe(to);
        const text = Buffer.concat(await answer.toArray()).toString();
        const renamed = text.replace(/(-[\w-]{8})\.js\b/g, "$1.next.js");
        to.end(
          from.url.endsWith("service-worker.js") ? renamed.replace(/\b[0-9a-f]{8}\b/g, "next") : renamed,
        );
      });
  });
  listener.on("upgrade", (from, socket) => {
    const passed = forward(from).end();
    passed.on("response", () => socket.destroy());
    passed.on("upgrade", (answer, inner) => {
      const lines = Object.entries(answer.headers).map(([name, value]) => `${name}: ${value}\r\n`);
      socket.write(`HTTP/1.1 101 Switching Protocols\r\n${lines.join("")}\r\n`);
      socket.pipe(inner.on("error", () => {})).pipe(socket.on("error", () => {}));
    });
  });
  listener.on("connection", (socket) => (own.isDown ? socket.destroy() : sockets.add(socket)));
  await once(listener.listen(0, "127.0.0.1"), "listening");
  own.at = (host) => `http://${host}:${listener.address().port}/files/`;
  own.cut = () => sockets.forEach((socket) => socket.destroy());
  own.stop = () => (own.cut(), listener.close());
  return own;
}

/** Opens the files page on a phone, once the service worker is active. */
async function install() {
  const page = await browser.open(proxy.at("localhost"), phone);
  page.setDefaultTimeout(60_000);
  await logIn(page, anna);
  await page.waitForFunction(() => navigator.serviceWorker.controller);
  return page;
}

/** Returns the keys of everything that a page has stored, grouped by type of storage. */
function storedBy(page) {
  return page.evaluate(async () => {
    const all = { app: [], seen: [] };
    for (const name of await caches.keys()) {
      const requests = await (await caches.open(name)).keys();
      all[name.split(" ")[0]].push(...requests.map(({ url }) => new URL(url).pathname));
    }
    return all;
  });
}

/** Returns the start of a JPEG file with the given capture time, in the time zone +02:00. */
function photo(time) {
  const tag = (id, type, count, value) => [id >> 8, id & 255, 0, type, 0, 0, 0, count, 0, 0, 0, value];
  const first = [0, 1, ...tag(0x8769, 4, 1, 26), 0, 0, 0, 0];
  const exif = [0, 2, ...tag(0x9003, 2, 20, 56), ...tag(0x9011, 2, 7, 76), 0, 0, 0, 0];
  const parts = [[255, 216, 255, 225, 0, 91], "Exif\0\0MM\0*\0\0\0\x08", first, exif, `${time}\0+02:00\0`];
  return Buffer.concat(parts.map((part) => Buffer.from(part)));
}

async function timeOf(path) {
  const entry = await (await server.send("GET", `/api/projects/home/files/${path}?meta`)).json();
  return new Date(entry.modified_at).toISOString();
}

test("a login link works for one phone, and the page detects its use", async () => {
  const page = await browser.open(proxy.at("drive.test"));
  await logIn(page, anna);
  await page.getByRole("button", { name: "Account: anna" }).click();
  await page.getByRole("menuitem", { name: "Add a phone" }).click();
  await page.getByRole("button", { name: "Show a code" }).click();
  await page.getByRole("img", { name: "In the browser" }).waitFor();
  assert.equal(await page.getByText("only works on this computer").count(), 0);
  await assertAccessible(page);
  const link = await page.locator("code").innerText();

  // A link preview may even run the page's scripts.
  const [preview, own] = [await browser.open(link, phone), await browser.open(link, phone)];
  await preview.getByRole("heading", { name: "Log in as anna" }).waitFor();
  await assertAccessible(preview);
  await own.getByRole("button", { name: "Open my drive" }).click();
  await own.getByRole("heading", { name: "Nothing here yet" }).waitFor();
  await page.getByText("The phone at 192.0.2.7 is logged in.").waitFor();
  await preview.getByRole("button", { name: "Open my drive" }).click();
  await preview.getByText("This link has expired or was already used.").waitFor();

  const secret = link.split("secret=")[1];
  const audit = await (await server.send("GET", "/api/audit?actor=anna")).text();
  assert.match(audit, /log-in-link-used.*log-in-link-made/);
  assert.ok(secret.length > 40 && ![audit, own.url(), ...proxy.asked].some((text) => text.includes(secret)));
  [page, own].forEach(assertNoFaults);

  // The phone cannot grant access to others without the password.
  await own.goto(`${proxy.at("drive.test")}phone`);
  await own.getByRole("button", { name: "Show a code" }).click();
  await own.getByRole("dialog", { name: "Log in" }).waitFor();
  await Promise.all([page, own, preview].map((one) => one.context().close()));
});

test("the page warns about a loopback URL, and logs in a Nextcloud app", async () => {
  const page = await browser.open(`${server.url}/phone`, { scheme: "dark" });
  await logIn(page, anna);
  await page.getByText("127.0.0.1 only works on this computer").waitFor();
  await page.getByRole("button", { name: "Create app password" }).click();
  const code = page.getByRole("img", { name: "In the Nextcloud app" });
  const [, user, password, address] = /^nc:\/\/login\/user:(.*)&password:(.*)&server:(.*)$/.exec(
    await scan(code),
  );
  assert.equal(address, server.url);
  await server.send("PROPFIND", `/remote.php/dav/files/${user}/`, {
    by: { user, password },
    headers: { Depth: "1" },
  });
  await assertAccessible(page);
  assertNoFaults(page);
  await page.context().close();
});

/** Reads a QR code. */
async function scan(code) {
  const { default: decode } = await import("qr/decode.js");
  const picture = await code.evaluate((svg) => {
    const side = svg.viewBox.baseVal.width * 4;
    const canvas = new OffscreenCanvas(side, side).getContext("2d");
    canvas.fillStyle = "white";
    canvas.fillRect(0, 0, side, side);
    canvas.fillStyle = "black";
    canvas.scale(4, 4);
    canvas.fill(new Path2D(svg.firstChild.getAttribute("d")));
    return { width: side, height: side, data: canvas.getImageData(0, 0, side, side).data };
  });
  return decode(picture);
}

test("picked and shared photos keep their dates", async () => {
  await server.send("MKCOL", "/dav/home/Camera");
  const page = await install();
  const cdp = await page.context().newCDPSession(page);
  const { errors, data } = await cdp.send("Page.getAppManifest");
  const { installabilityErrors } = await cdp.send("Page.getInstallabilityErrors");
  assert.deepEqual(
    [...errors, ...installabilityErrors.filter(({ errorId }) => errorId !== "in-incognito")],
    [],
  );

  const files = ["copy.jpg", "old.jpg", "damaged.jpg"].map((name) => join(folder, name));
  await writeFile(files[0], photo("2019:07:14 12:30:05"));
  await writeFile(files[1], photo("2019:07:14 12:30:05"));
  await utimes(files[1], 1_600_000_000, 1_600_000_000);
  await writeFile(files[2], photo("").subarray(0, 30));
  await page.getByRole("button", { name: "Add", exact: true }).click();
  const chooser = page.waitForEvent("filechooser");
  await page.getByRole("menuitem", { name: "Add files" }).click();
  await (await chooser).setFiles(files);
  await page.getByText("Added 3 files").first().waitFor();
  assert.equal(await timeOf("copy.jpg"), "2019-07-14T10:30:05.000Z");
  assert.equal(await timeOf("old.jpg"), "2020-09-13T12:26:40.000Z");

  // The operating system submits a form, as described in the manifest.
  const share = async ({ action, method, enctype, params }) => {
    const form = Object.assign(document.createElement("form"), { method, enctype });
    form.action = new URL(action, document.querySelector("link[rel=manifest]").href);
    const input = Object.assign(document.createElement("input"), {
      type: "file",
      name: params.files[0].name,
    });
    input.id = "shared";
    document.body.appendChild(form).append(input);
  };
  await page.evaluate(share, JSON.parse(data).share_target);
  await page.locator("#shared").setInputFiles(files[0]);
  await page.locator("#shared").evaluate((input) => input.form.submit());
  const question = page.getByRole("dialog", { name: "Add “copy.jpg”" });
  await question.getByRole("button", { name: "Camera" }).click();
  await assertAccessible(page);
  await question.getByRole("button", { name: "Add here" }).click();
  await page.getByRole("heading", { level: 1, name: "Camera" }).waitFor();
  await page.getByRole("link", { name: "copy.jpg" }).waitFor();
  assert.equal(await timeOf("Camera/copy.jpg"), "2019-07-14T10:30:05.000Z");
  // These photos contain no image data.
  page.faults = page.faults.filter((fault) => !fault.includes("Failed to load resource"));
  assertNoFaults(page);
  await page.context().close();
});

test("visited folders stay readable offline until logout", async () => {
  await server.send("MKCOL", "/dav/home/Trip");
  await server.put("Trip/plan.txt", "leave at nine");
  const page = await install();
  await page.getByRole("link", { name: "Trip" }).click();
  await page.getByRole("link", { name: "plan.txt" }).click();
  assert.equal(await page.getByRole("textbox", { name: "plan.txt" }).inputValue(), "leave at nine");
  await closeWithEscape(page);
  const { app, seen } = await storedBy(page);
  assert.deepEqual(
    app.filter((path) => !path.startsWith("/files/assets/")),
    ["/files/"],
  );
  assert.deepEqual(
    seen.filter((path) => !/\/api\/(me|projects|projects\/\w+\/entries)$/.test(path)),
    [],
  );

  proxy.isDown = true;
  proxy.cut();
  const strip = page.getByText("No connection.");
  await strip.waitFor();
  await page.reload();
  await strip.waitFor();
  await page.getByRole("link", { name: "plan.txt" }).waitFor();
  await page.getByRole("button", { name: "Close" }).click();
  await page.getByRole("button", { name: "More for plan.txt" }).click();
  await page.getByRole("menuitem", { name: "Delete" }).click();
  await page.getByText("Try again when you’re back online.").waitFor();
  await assertAccessible(page);

  await server.put("Trip/meanwhile.txt");
  proxy.isDown = false;
  await page.getByRole("link", { name: "meanwhile.txt" }).waitFor();
  await page.getByRole("link", { name: "plan.txt" }).waitFor();
  await strip.waitFor({ state: "detached" });
  await page.getByRole("button", { name: "Account: anna" }).click();
  await page.getByRole("menuitem", { name: "Log out" }).click();
  await page.getByRole("heading", { name: "Log in" }).waitFor();
  assert.deepEqual((await storedBy(page)).seen, []);
  page.faults = page.faults.filter((fault) => !/net::ERR_|WebSocket connection/.test(fault));
  assertNoFaults(page);
  await page.context().close();
});

test("after an upgrade, the next navigation loads the new app and removes the old one", async () => {
  await server.send("MKCOL", "/dav/home/Later");
  const page = await install();
  await page.getByRole("link", { name: "Later" }).waitFor();
  const looked = page.waitForResponse(proxy.at("localhost"));
  proxy.isUpgraded = true;
  proxy.cut();
  await (await looked).finished();
  await page.getByRole("link", { name: "Later" }).click();
  await page.locator("script[src$='.next.js']").waitFor({ state: "attached" });
  await page.getByRole("heading", { level: 1, name: "Later" }).waitFor();
  const scripts = async () => (await storedBy(page)).app.filter((path) => /index-.*js$/.test(path));
  await page.evaluate(async () => void (await (await navigator.serviceWorker.ready).update()));
  for (const end = Date.now() + 60_000; !/^[^,]*\.next\.js$/.test(await scripts());) {
    assert.ok(Date.now() < end, String(await scripts()));
    await page.waitForTimeout(200);
  }
  page.faults = page.faults.filter((fault) => !/net::ERR_|WebSocket connection/.test(fault));
  assertNoFaults(page);
  await page.context().close();
});

// Phones: logging in with a QR code, installing the app, sharing photos to it, and going offline. The server
// is behind a proxy, at a subpath.

import { once } from "node:events";
import { utimes, writeFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import { join } from "node:path";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults, expectUploadPanel, recordUploadPanel } from "./assertions.mjs";
import { closeWithEscape } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";

const phone = { size: "phone" };

const test = base.extend({
  reverseProxy: async ({ server }, use) => {
    const reverseProxy = await startProxy(server);
    await use(reverseProxy);
    reverseProxy.stop();
  },

  /** Opens the files page on a phone, once the service worker is active. */
  install: ({ reverseProxy, anna, openAs }, use) =>
    use(async () => {
      const page = await openAs(anna, reverseProxy.at("localhost"), phone);
      await page.waitForFunction(() => navigator.serviceWorker.controller);
      return page;
    }),
});

test.use({ serverArgs: ["--trusted-proxy", "127.0.0.1"] });

/**
 * Forwards requests under `/files`. With `isUpgraded`, the app's files have new names, as after an upgrade.
 */
async function startProxy(server) {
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

/** Returns a function that stops the service worker which is active now, as Chromium does once it is idle. */
async function workerStopper(page) {
  const session = await page.context().newCDPSession(page);
  const { promise: listed, resolve } = Promise.withResolvers();
  session.on("ServiceWorker.workerVersionUpdated", ({ versions }) => versions[0] && resolve(versions[0]));
  await session.send("ServiceWorker.enable");
  const { versionId } = await listed;
  return () => session.send("ServiceWorker.stopWorker", { versionId });
}

/** Returns the start of a JPEG file with the given capture time, in the time zone +02:00. */
function photo(time) {
  const tag = (id, type, count, value) => [id >> 8, id & 255, 0, type, 0, 0, 0, count, 0, 0, 0, value];
  const first = [0, 1, ...tag(0x8769, 4, 1, 26), 0, 0, 0, 0];
  const exif = [0, 2, ...tag(0x9003, 2, 20, 56), ...tag(0x9011, 2, 7, 76), 0, 0, 0, 0];
  const parts = [[255, 216, 255, 225, 0, 91], "Exif\0\0MM\0*\0\0\0\x08", first, exif, `${time}\0+02:00\0`];
  return Buffer.concat(parts.map((part) => Buffer.from(part)));
}

async function timeOf(server, path) {
  const entry = await server.json(`/api/projects/home/files/${path}?meta`);
  return new Date(entry.modified_at).toISOString();
}

test("a login link works for one phone, and the page detects its use", async ({
  server,
  reverseProxy,
  anna,
  open,
  openAs,
}) => {
  const page = await openAs(anna, reverseProxy.at("drive.test"));
  await page.getByRole("button", { name: "Account: anna" }).click();
  await page.getByRole("menuitem", { name: "Add a phone" }).click();
  await page.getByRole("button", { name: "Show a code" }).click();
  await expect(page.getByRole("img", { name: "In the browser" })).toBeVisible();
  await expect(page.getByText("only works on this computer")).toHaveCount(0);
  await expectAccessible(page);
  const link = await page.locator("code").innerText();

  // A link preview may even run the page's scripts.
  const [preview, own] = [await open(link, phone), await open(link, phone)];
  await expect(preview.getByRole("heading", { name: "Log in as anna" })).toBeVisible();
  await expectAccessible(preview);
  await own.getByRole("button", { name: "Open my drive" }).click();
  await expect(own.getByRole("heading", { name: "Nothing here yet" })).toBeVisible();
  await expect(page.getByText("The phone at 192.0.2.7 is logged in.")).toBeVisible();
  await preview.getByRole("button", { name: "Open my drive" }).click();
  await expect(preview.getByText("This link has expired or was already used.")).toBeVisible();

  const secret = link.split("secret=")[1];
  const audit = async () => (await server.send("GET", "/api/audit?actor=anna")).text();
  await expect.poll(audit).toMatch(/log-in-link-used.*log-in-link-made/);
  expect(secret.length).toBeGreaterThan(40);
  for (const text of [await audit(), own.url(), ...reverseProxy.asked]) expect(text).not.toContain(secret);
  expectNoFaults(page);
  expectNoFaults(own);

  // The phone cannot grant access to others without the password.
  await own.goto(`${reverseProxy.at("drive.test")}phone`);
  await own.getByRole("button", { name: "Show a code" }).click();
  await expect(own.getByRole("dialog", { name: "Log in" })).toBeVisible();
});

test("the page warns about a loopback URL, and logs in a Nextcloud app", async ({ server, anna, openAs }) => {
  const page = await openAs(anna, "/phone", { scheme: "dark" });
  await expect(page.getByText("127.0.0.1 only works on this computer")).toBeVisible();
  await page.getByRole("button", { name: "Add app password" }).click();
  const code = page.getByRole("img", { name: "In the Nextcloud app" });
  const [, user, password, address] = /^nc:\/\/login\/user:(.*)&password:(.*)&server:(.*)$/.exec(
    await scan(code),
  );
  expect(address).toBe(server.url);
  await server.send("PROPFIND", `/remote.php/dav/files/${user}/`, {
    by: { user, password },
    headers: { Depth: "1" },
  });
  await expectAccessible(page);
  expectNoFaults(page);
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

test("picked and shared photos keep their dates", async ({ server, folder, install }) => {
  await server.send("MKCOL", "/dav/home/Camera");
  const page = await install();
  const cdp = await page.context().newCDPSession(page);
  const { errors, data } = await cdp.send("Page.getAppManifest");
  const { installabilityErrors } = await cdp.send("Page.getInstallabilityErrors");
  expect([...errors, ...installabilityErrors.filter(({ errorId }) => errorId !== "in-incognito")]).toEqual(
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
  await recordUploadPanel(page);
  await (await chooser).setFiles(files);
  await expectUploadPanel(page, { title: "Added 3 files" });
  await expect.poll(() => timeOf(server, "copy.jpg")).toBe("2019-07-14T10:30:05.000Z");
  await expect.poll(() => timeOf(server, "old.jpg")).toBe("2020-09-13T12:26:40.000Z");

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
  await expectAccessible(page);
  await question.getByRole("button", { name: "Add here" }).click();
  await expect(page.getByRole("heading", { level: 1, name: "Camera" })).toBeVisible();
  await expect(page.getByRole("link", { name: "copy.jpg" })).toBeVisible();
  await expect.poll(() => timeOf(server, "Camera/copy.jpg")).toBe("2019-07-14T10:30:05.000Z");
  // These photos contain no image data.
  expectNoFaults(page, { except: /Failed to load resource/ });
});

test("visited folders stay readable offline until logout", async ({ server, reverseProxy, install }) => {
  await server.send("MKCOL", "/dav/home/Trip");
  await server.put("Trip/plan.txt", "leave at nine");
  const page = await install();
  await page.getByRole("link", { name: "Trip" }).click();
  await page.getByRole("link", { name: "plan.txt" }).click();
  await expect(page.getByRole("textbox", { name: "plan.txt" })).toHaveValue("leave at nine");
  await closeWithEscape(page);
  await expect(async () => {
    const { app, seen } = await storedBy(page);
    expect(app.filter((path) => !path.startsWith("/files/assets/"))).toEqual(["/files/"]);
    expect(seen.filter((path) => !/\/api\/(me|projects|projects\/\w+\/entries)$/.test(path))).toEqual([]);
  }).toPass();

  reverseProxy.isDown = true;
  reverseProxy.cut();
  const strip = page.getByText("No connection.");
  await expect(strip).toBeVisible();
  await page.reload();
  await expect(strip).toBeVisible();
  await expect(page.getByRole("link", { name: "plan.txt" })).toBeVisible();
  await page.getByRole("button", { name: "Close" }).click();
  await page.getByRole("button", { name: "More for plan.txt" }).click();
  await page.getByRole("menuitem", { name: "Delete" }).click();
  await expect(page.getByText("Try again when you’re back online.")).toBeVisible();
  await expectAccessible(page);

  await server.put("Trip/meanwhile.txt");
  reverseProxy.isDown = false;
  await expect(page.getByRole("link", { name: "meanwhile.txt" })).toBeVisible();
  await expect(page.getByRole("link", { name: "plan.txt" })).toBeVisible();
  await expect(strip).toHaveCount(0);
  await page.getByRole("button", { name: "Account: anna" }).click();
  await page.getByRole("menuitem", { name: "Log out" }).click();
  await expect(page.getByRole("heading", { name: "Log in" })).toBeVisible();
  await expect.poll(async () => (await storedBy(page)).seen).toEqual([]);
  expectNoFaults(page, { except: /net::ERR_|WebSocket connection/ });
});

test("after an upgrade, the next navigation loads the new app and removes the old one", async ({
  server,
  reverseProxy,
  install,
}) => {
  await server.send("MKCOL", "/dav/home/Later");
  const page = await install();
  await expect(page.getByRole("link", { name: "Later" })).toBeVisible();
  const stopOldWorker = await workerStopper(page);
  const looked = page.waitForResponse(reverseProxy.at("localhost"));
  reverseProxy.isUpgraded = true;
  reverseProxy.cut();
  await (await looked).finished();
  await page.getByRole("link", { name: "Later" }).click();
  await expect(page.locator("script[src$='.next.js']")).toBeAttached();
  await expect(page.getByRole("heading", { level: 1, name: "Later" })).toBeVisible();
  const scripts = async () => (await storedBy(page)).app.filter((path) => /index-.*js$/.test(path));
  await page.evaluate(async () => void (await (await navigator.serviceWorker.ready).update()));
  await expect(async () => {
    // If a request restarts the old worker during the switch, Chromium keeps it for up to five minutes.
    await stopOldWorker();
    expect(await scripts()).toEqual([expect.stringMatching(/\.next\.js$/)]);
  }).toPass();
  expectNoFaults(page, { except: /net::ERR_|WebSocket connection/ });
});

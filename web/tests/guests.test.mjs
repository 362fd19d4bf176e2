// Share links and invitations, as people without an account use them.

import { createHash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFile, readdir, writeFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import { join } from "node:path";
import { expect } from "@playwright/test";
import { expectNoFaults } from "./assertions.mjs";
import { closeWithEscape, logIn, routeFirst, sizes } from "./browser.mjs";
import { householdTest } from "./fixtures.mjs";
import { addAsGuest } from "./household.mjs";
import { button, link } from "./locators.mjs";
import { nameAt } from "./server.mjs";

const test = householdTest.extend({
  /** Creates a share link or an invitation as Anna, and returns its URL. */
  create: ({ server, anna }, use) =>
    use(async (collection, body) => {
      const created = await server.send("POST", `/api/projects/${collection}`, { by: anna, body });
      return new URL((await created.json()).link, server.url).href;
    }),

  openLink: ({ open, create }, use) =>
    use(async (body, options) => open(await create("home/shares", body), options)),

  namesIn: ({ server, anna }, use) =>
    use(async (project, path) => {
      const listing = await server.json(`/api/projects/${project}/entries?path=${path}`, anna);
      return listing.items.map((item) => item.name);
    }),
});

test.beforeEach(async ({ server }) => {
  await server.send("PATCH", "/api/users/anna", { body: { display_name: "Anna Berg" } });
});

const file = (name, size) => ({ name, mimeType: "text/plain", buffer: Buffer.alloc(size) });

async function download(page, locator) {
  const [started] = await Promise.all([page.waitForEvent("download"), locator.click()]);
  return readFile(await started.path());
}

test("a guest browses photos, and downloads one or several @gate", async ({ server, openLink }) => {
  const page = await openLink({ path: "Renovation" });
  await expect(page.getByText("Anna Berg shares this with you")).toBeVisible();
  await link(page, "Site photos").click();
  await page.getByRole("option").first().click();
  await expect(page.getByRole("dialog", { name: "IMG_2054.jpg" })).toBeVisible();
  await button(page, "Next").click();
  const viewer = page.getByRole("dialog", { name: "IMG_2053.jpg" });
  expect(await download(page, button(viewer, "Download"))).toEqual(
    await server.bytes("Renovation/Site photos/IMG_2053.jpg"),
  );
  await closeWithEscape(page);

  for (const key of ["h", "i", "s", "u", "n", "/", "Delete"]) await page.keyboard.press(key);
  for (const name of ["IMG_2050.jpg", "IMG_2051.jpg"])
    await page.getByRole("option", { name }).click({ modifiers: ["Control"] });
  const zip = await download(page, button(page, "Download"));
  expect([...new Set(zip.toString("latin1").match(/IMG_\d+/g))]).toEqual(["IMG_2050", "IMG_2051"]);
  await link(page, "Renovation").click();
  await link(page, "Notes.md").click();
  await expect(page.getByRole("heading", { name: "Kitchen" })).toBeVisible();
  expectNoFaults(page);
});

test("members and guests learn that a preview failed because of the server", async ({
  server,
  anna,
  openAs,
  openLink,
}) => {
  const names = ["film.mp4", "letter.txt", "photo.jpg", "scan.pdf", "song.mp3"];
  // The content has several chunks, and only the last one will be damaged.
  const content = createHash("shake256", { outputLength: 1 << 20 }).digest();
  await server.send("MKCOL", "/dav/home/Damaged");
  for (const name of names) await server.put(`Damaged/${name}`, content);
  await server.restart(async () => {
    const segments = join(server.data, "segments");
    const segment = join(
      segments,
      (await readdir(segments)).findLast((name) => /^\d+$/.test(name)),
    );
    const bytes = await readFile(segment);
    bytes[bytes.indexOf(content.subarray(-16)) + 15] ^= 1;
    await writeFile(segment, bytes);
  });
  const member = await openAs(anna, "/p/home/Damaged");
  for (const page of [member, await openLink({ path: "Damaged" })]) {
    for (const name of names) {
      await link(page, name).click();
      await expect(page.getByRole("dialog", { name }).getByText("damaged on the server")).toBeVisible();
      await closeWithEscape(page);
    }
  }
});

test("a guest's URL opens a file that is far down the list", async ({ server, open, create }) => {
  const add = (_, index) => ({ op: "add", path: `Many/${nameAt(index)}`, content: "eA==", parents: true });
  await server.change(Array.from({ length: 150 }, add));
  const page = await open(`${await create("home/shares", { path: "Many" })}?open=${nameAt(140)}`);
  await expect(page.getByText("141 of 150")).toBeVisible();
  expectNoFaults(page);
});

test("a video behind a password plays, on a page in the browser's language", async ({
  server,
  open,
  openLink,
}) => {
  const studio = await open("about:blank");
  const video = await studio.evaluate(async () => {
    const canvas = document.createElement("canvas");
    const context = canvas.getContext("2d");
    const recorder = new MediaRecorder(canvas.captureStream());
    const parts = [];
    setInterval(() => context.fillRect(0, 0, 9, 9), 20);
    recorder.addEventListener(
      "dataavailable",
      ({ data }) => data.size && parts.push(data) === 5 && recorder.stop(),
    );
    recorder.start(50);
    await new Promise((resolve) => recorder.addEventListener("stop", resolve));
    return [...new Uint8Array(await new Blob(parts).arrayBuffer())];
  });
  await server.put("tour.webm", Buffer.from(video));
  const page = await openLink({ path: "tour.webm", password: "open sesame" }, { locale: "de-DE" });
  await page.getByLabel("Passwort").fill("wrong");
  await button(page, "Öffnen").click();
  await expect(page.getByText("Das Passwort ist falsch.")).toBeVisible();
  await page.getByLabel("Passwort").fill("open sesame");
  await button(page, "Öffnen").click();
  await page.waitForFunction(() => document.querySelector("video")?.videoWidth > 0);
  expect([...(await download(page, link(page, "Herunterladen")))]).toEqual(video);
});

test("an upload passes a 10 MB limit, and survives a reload and a lost response", async ({
  server,
  folder,
  open,
  create,
  namesIn,
}) => {
  await server.send("MKCOL", "/dav/home/Inbox");
  const content = randomBytes(20e6);
  const paths = ["note.txt", "wedding.bin"].map((name) => join(folder, name));
  await Promise.all([writeFile(paths[0], "hello"), writeFile(paths[1], content)]);
  const proxy = await startProxy(server);
  const { pathname } = new URL(await create("home/shares", { path: "Inbox", kind: "upload" }));
  const page = await open(proxy.url + pathname);
  await addAsGuest(page, paths);
  await proxy.stalled;
  await expect(page.getByRole("progressbar", { name: "wedding.bin" })).toBeVisible();
  await expect(page.getByText("Arrived")).toBeVisible();
  await page.reload();
  await addAsGuest(page, paths);
  const firstResult = await page.waitForFunction(
    () => document.body.innerText.match(/\d files? arrived/)?.[0],
  );
  expect(await firstResult.jsonValue()).toBe("2 files arrived");
  expect(proxy.offsets).toEqual([0, 8 << 20, 8 << 20, 16 << 20]);
  await expect.poll(() => namesIn("home", "Inbox")).toEqual(["note.txt", "wedding.bin"]);
  await expect.poll(async () => content.equals(await server.bytes("Inbox/wedding.bin"))).toBe(true);
});

/** Starts a proxy with a 10 MB limit. It stalls the second large request, and loses the fourth response. */
async function startProxy(server) {
  const offsets = [];
  const proxy = createServer((incoming, outgoing) => {
    const { method, headers, url } = incoming;
    if (headers["content-length"] > 10e6) return outgoing.writeHead(413).end();
    const count = headers["content-length"] > 1e6 && offsets.push(Number(headers["upload-offset"]));
    if (count === 2) return proxy.emit("stalled", incoming.resume());
    const respond = (response) =>
      response.pipe(outgoing.writeHead(count === 4 ? 502 : response.statusCode, response.headers));
    return incoming.pipe(request(server.url + url, { method, headers }, respond));
  });
  await once(proxy.unref().listen(0, "127.0.0.1"), "listening");
  return { url: `http://127.0.0.1:${proxy.address().port}`, offsets, stalled: once(proxy, "stalled") };
}

test("an upload does not start over if the request for its offset fails", async ({
  server,
  openLink,
  namesIn,
}) => {
  await server.send("MKCOL", "/dav/home/Resumed");
  const page = await openLink({ path: "Resumed", kind: "upload" }, { hasWorker: false });
  // The responses to the PATCH and to the HEAD after it are lost.
  const loseResponse = (route) => route.fetch().then(() => route.fulfill({ status: 502 }));
  await routeFirst(page, "**/tus/*", loseResponse, 2);
  let created = 0;
  page.on("request", (sent) => (created += Number(sent.method() === "POST")));
  await addAsGuest(page, [file("a.txt", 10)]);
  await expect(page.getByText("1 file arrived")).toBeVisible();
  expect(created).toBe(1);
  await expect.poll(() => namesIn("home", "Resumed")).toEqual(["a.txt"]);
});

test("a file that is added again during its upload is sent once", async ({
  server,
  folder,
  openLink,
  namesIn,
}) => {
  await server.send("MKCOL", "/dav/home/Twice");
  const path = join(folder, "twice.txt");
  await writeFile(path, "hello");
  const page = await openLink({ path: "Twice", kind: "upload" });
  await addAsGuest(page, [path, path]);
  await expect(page.getByText("files arrived")).toBeVisible();
  await expect.poll(() => namesIn("home", "Twice")).toEqual(["twice.txt"]);
});

test("a file that its owner has deleted can be sent again", async ({ server, folder, openLink, namesIn }) => {
  await server.send("MKCOL", "/dav/home/Again");
  const path = join(folder, "contract.txt");
  await writeFile(path, "signed");
  const page = await openLink({ path: "Again", kind: "upload" });
  await addAsGuest(page, [path]);
  await expect(page.getByText("1 file arrived")).toBeVisible();
  await server.send("DELETE", "/dav/home/Again/contract.txt");

  await page.reload();
  await addAsGuest(page, [path]);
  await expect.poll(() => namesIn("home", "Again")).toEqual(["contract.txt"]);
});

test("an upload that has lost its connection says so, and fits a phone", async ({ server, openLink }) => {
  const path = "Photos and videos of the summer party at the lake";
  await server.send("MKCOL", `/dav/home/${path}`);
  const page = await openLink({ path, kind: "upload" }, { viewport: sizes.phone, hasWorker: false });
  await page.route(/\/(tus|healthz)$/, (route) => route.abort());
  await addAsGuest(page, [file("a.txt", 10)]);
  const isClipped = (element) => element.scrollWidth > element.clientWidth;
  await expect.poll(() => page.locator(".panel").getByText("No connection.").evaluate(isClipped)).toBe(false);
  await expect.poll(() => page.locator(".panel").evaluate(isClipped)).toBe(false);
  await page.unrouteAll();
  await expect(page.getByText("1 file arrived")).toBeVisible();
});

test("a guest learns which files did not fit, and can try them again @gate", async ({
  server,
  anna,
  open,
  create,
  namesIn,
}) => {
  const setQuota = (quota) =>
    server.send("PATCH", "/api/projects/Rowing club", { by: anna, body: { quota } });
  await setQuota(1000);
  const page = await open(await create("Rowing club/shares", { path: "", kind: "upload" }));
  await addAsGuest(page, [file("a.txt", 10), file("b.txt", 2000), file("c.txt", 0)]);
  await expect(page.getByText("2 files arrived, 1 did not")).toBeVisible();
  await expect(
    page.getByRole("listitem").filter({ hasText: "b.txt" }).getByText("Let Anna Berg know."),
  ).toBeVisible();
  await expect.poll(() => namesIn("Rowing club", "")).toEqual(["a.txt", "c.txt"]);
  await setQuota(9000);
  await button(page, "Try again").click();
  await expect(page.getByText("3 files arrived")).toBeVisible();
});

test("a browser without scripts gets the plain page", async ({ openLink }) => {
  const page = await openLink({ path: "Renovation/Plans", kind: "both" }, { javaScriptEnabled: false });
  await page.getByLabel("Add files").setInputFiles(file("plain.txt", 1));
  await button(page, "Send").click();
  await expect(page.getByRole("table").getByRole("link", { name: "plain.txt" })).toBeVisible();
});

test("an invitation suggests a login name, and keeps its fields after an error", async ({
  server,
  open,
  create,
}) => {
  const page = await open(await create("Our photos/invites", {}));
  await page.context().addCookies([{ name: "larder", value: "A".repeat(43), url: server.url }]);
  await expect(page.getByRole("heading", { name: "Anna Berg invites you to Our photos" })).toBeVisible();
  await page.getByLabel("Your name").fill("Oma Erna");
  await expect(page.getByLabel("Login name")).toHaveValue("oma.erna");
  await page.getByLabel("Choose a password").fill("a long password");
  for (const [login, result] of [
    ["Oma Erna", "no spaces"],
    ["Ben", "is taken"],
    ["erna", "Welcome to Our photos (anna)."],
  ]) {
    await page.getByLabel("Login name").fill(login);
    await button(page, "Sign up and join").click();
    await expect(page.getByText(result)).toBeVisible();
  }

  await page.goto(await create("Rowing club/invites", {}));
  await button(page, "Use another account").click();
  await button(page, "I already have an account").click();
  await logIn(page, { user: "erna", password: "a long password" });
  await button(page, "Join as Oma Erna").click();
  await expect(page.getByText("Welcome to Rowing club (anna).")).toBeVisible();
});

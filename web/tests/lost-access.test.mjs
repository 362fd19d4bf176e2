// The browser keeps no names that its user can no longer see.

import { randomBytes } from "node:crypto";
import { mkdir, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { expect } from "@playwright/test";
import { expectUploadPanel, recordUploadPanel } from "./assertions.mjs";
import { dropOn, logIn, openPage } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";
import { addAsGuest } from "./household.mjs";
import { button, link } from "./locators.mjs";
import { expectStored, storedText } from "./storage.mjs";

/** Every name that the tests look for starts with "secret" if it has to go, or with "open" if it has to stay. */
const NAMES = /(secret|open)-[a-z]+/g;

const test = base.extend({
  /** A local folder with a file that is large enough to resume partway through. */
  film: async ({ folder }, use) => {
    const film = { folder: join(folder, "secret-drop"), content: randomBytes(17 << 20) };
    await mkdir(film.folder);
    await writeFile(join(film.folder, "secret-film"), film.content);
    await use(film);
  },

  /** A project of Anna, in which Ben is an editor. */
  club: async ({ server, anna, ben }, use) => {
    const send = (method, path, body) => server.send(method, path, { by: anna, body });
    const { id } = await (await send("POST", "/api/projects", { name: "secret-club" })).json();
    await send("POST", `/api/projects/${id}/members`, { user: ben.user, role: "editor" });
    await send("MKCOL", "/dav/secret-club/secret-folder");
    await send("PUT", "/dav/secret-club/secret-folder/secret-file", "x");
    await server.send("MKCOL", "/dav/home/open-folder");
    await server.put("open-folder/open-file");
    await use({ id, send, removeBen: () => send("DELETE", `/api/projects/${id}/members/ben`) });
  },
});

/** Waits for the listing first, because Chromium loses a drop if the element under the pointer is replaced. */
async function dropFilm(page, film) {
  await expect(button(page, "Add")).toBeVisible();
  await expect(page.locator("main").locator(".empty-state, .list, .gallery")).toBeVisible();
  await dropOn(page, film.folder);
}

/** Drops a folder, and lets its upload start but not send any data. */
async function startUpload(page, film) {
  page.on("dialog", (dialog) => dialog.accept());
  await page.route("**/api/tus/*", (route) => route.abort());
  await dropFilm(page, film);
  await expect.poll(() => storedText(page)).toContain("secret-drop");
  await expect.poll(() => storedText(page)).toContain("/api/tus/");
}

/** Lets the upload finish, and expects it to use the parts that the server already has. */
async function expectResumed(page, server, film, resume) {
  const created = [];
  page.on("request", (request) => {
    if (request.method() === "POST" && request.headers()["upload-concat"] === "partial")
      created.push(request.url());
  });
  await recordUploadPanel(page);
  await page.unroute("**/api/tus/*");
  await resume();
  await expectUploadPanel(page, { title: "Added 1 file" });
  expect(film.content.equals(await server.bytes("secret-drop/secret-film"))).toBe(true);
  expect(created).toEqual([]);
}

/** Runs `action` while no tab of the browser is open, and returns a new tab. */
async function whileClosed(page, server, action) {
  const context = page.context();
  await page.close();
  await action();
  return openPage(context, server.url);
}

const loginHeading = (page) => page.getByRole("heading", { level: 1, name: "Log in" });
const revoke = (server, by) => server.send("DELETE", "/api/auth/sessions", { by });

test("a revoked tab stores no names of its upload, and resumes it after the login", async ({
  server,
  anna,
  film,
  openAs,
}) => {
  const page = await openAs(anna, "/p/home", { hasWorker: false });
  await startUpload(page, film);
  await button(page, "Pause").click();
  await revoke(server, anna);
  await expect(loginHeading(page)).toBeVisible();
  await expectStored(page, NAMES, []);

  await logIn(page, anna);
  await expect.poll(() => storedText(page), "a reload would offer to continue").toContain('"count":1');
  await expectResumed(page, server, film, () => button(page, "Resume").click());
});

test("the running upload of a removed user does not store its names again", async ({
  server,
  anna,
  film,
  openAs,
}) => {
  const page = await openAs(anna, "/", { hasWorker: false });
  await page.clock.install();
  await page.goto(`${server.url}/p/home`);
  await startUpload(page, film);
  await server.send("PATCH", "/api/users/anna", { body: { disabled: true } });
  await server.send("DELETE", "/api/users/anna");
  await expect(loginHeading(page)).toBeVisible();
  await expectStored(page, NAMES, []);
  await page.clock.runFor(2000);
  expect((await storedText(page)).match(NAMES)).toBeNull();
});

test("a tab that opens after a revocation removes the names of uploads", async ({
  server,
  anna,
  film,
  openAs,
}) => {
  const first = await openAs(anna, "/p/home", { hasWorker: false });
  await startUpload(first, film);
  const page = await whileClosed(first, server, () => revoke(server, anna));
  await expect(loginHeading(page)).toBeVisible();
  await expectStored(page, NAMES, []);

  await logIn(page, anna);
  await expectResumed(page, server, film, () => dropFilm(page, film));
});

test("a large upload of version 0.1.0 loses its name, and still resumes", async ({
  server,
  anna,
  film,
  openAs,
}) => {
  const first = await openAs(anna, "/p/home", { hasWorker: false });
  await startUpload(first, film);
  const { id } = await server.json("/api/projects/home");
  const { size, mtimeMs } = await stat(join(film.folder, "secret-film"));
  await button(first, "Pause").click();
  await first.evaluate(
    (fingerprint) => {
      const key = Object.keys(localStorage).find((key) => key.startsWith("tus::"));
      const upload = { ...JSON.parse(localStorage.getItem(key)), metadata: { filename: "secret-film" } };
      localStorage.removeItem(key);
      localStorage.setItem(`tus::${fingerprint}::123`, JSON.stringify(upload));
    },
    [id, "secret-drop/secret-film", size, Math.floor(mtimeMs)].join("\n"),
  );
  const page = await whileClosed(first, server, () => revoke(server, anna));
  await expect(loginHeading(page)).toBeVisible();
  await expectStored(page, NAMES, []);

  await logIn(page, anna);
  await expectResumed(page, server, film, () => dropFilm(page, film));
});

/** Makes the browser remember a folder as a listing, as a view and as the target of a copy. */
async function useFolder(page, project, folder, file) {
  await link(page.getByRole("navigation", { name: "Main" }), project).click();
  await link(page, folder).click();
  await button(page, `More for ${file}`).click();
  await page.getByRole("menuitem", { name: "Copy to" }).click();
  await button(page, "Copy here").click();
  await expect(page.getByText(`Copied to “${folder}”`)).toBeVisible();
  await button(page, "Gallery").click();
  await expect(page.getByRole("option", { name: file, exact: true })).toBeVisible();
}

const CLUB = "secret-club (anna)";
const HOME_NAMES = ["open-file", "open-folder"];

async function expectHomeRemembered(page, server) {
  const stored = await page.evaluate(() => ({ ...localStorage }));
  expect(stored["last-targets"]).toContain("open-folder");
  await page.goto(`${server.url}/p/home/open-folder`);
  await expect(button(page, "Gallery")).toHaveAttribute("aria-pressed", "true");
}

const WAYS_TO_LEARN = {
  "from an event": async (page, _, remove) => (await remove(), page),
  "in a tab that opens later": whileClosed,
  "without events": async (page, _, remove) => {
    await remove();
    await button(page, "Gallery").click();
    return page;
  },
};
for (const [way, learn] of Object.entries(WAYS_TO_LEARN)) {
  test(`a removed member's browser forgets only that project, ${way}`, async ({
    server,
    ben,
    club,
    film,
    openAs,
  }) => {
    const first = await openAs(ben, "/p/home", { hasWorker: false, hasEvents: way !== "without events" });
    await useFolder(first, "home", "open-folder", "open-file");
    await first.getByRole("button", { name: "Search everything" }).click();
    await first.getByRole("combobox", { name: "Search everything" }).fill("secret-file");
    await first.getByRole("option", { name: "secret-file" }).click();
    await first.goto(server.url);
    await useFolder(first, CLUB, "secret-folder", "secret-file");
    await startUpload(first, film);
    expect(await first.evaluate(() => localStorage.getItem("last-searches"))).toContain("secret-file");

    const page = await learn(first, server, club.removeBen);
    await expectStored(page, NAMES, HOME_NAMES);
    await expectHomeRemembered(page, server);
    await expect(page.getByText("was interrupted")).toHaveCount(0);
  });
}

test("a folder that has left its project is no longer listed offline", async ({
  server,
  ben,
  club,
  openAs,
}) => {
  const page = await openAs(ben, "/p/home", { hasWorker: false });
  await useFolder(page, "home", "open-folder", "open-file");
  await useFolder(page, CLUB, "secret-folder", "secret-file");
  await club.send("DELETE", "/dav/secret-club/secret-folder");
  await page.reload();
  await expect(page.getByText("This folder does not exist")).toBeVisible();
  await link(page, "All files").click();
  await expectStored(page, NAMES, [...HOME_NAMES, "secret-club"]);
  await expectHomeRemembered(page, server);
});

test("the views of version 0.1.0 stay for the user's projects only", async ({
  server,
  ben,
  club,
  openAs,
}) => {
  await club.removeBen();
  const page = await openAs(ben, "/p/home");
  const views = [`${CLUB}/secret-folder`, "home/open-folder"].map((folder) => [folder, "wall"]);
  await page.evaluate((views) => localStorage.setItem("views", JSON.stringify(views)), views);
  await page.reload();
  await expectStored(page, NAMES, ["open-folder"]);
  await page.goto(`${server.url}/p/home/open-folder`);
  await expect(button(page, "Gallery")).toHaveAttribute("aria-pressed", "true");
});

test("a guest's upload outlasts a visit to the login page, but not its link", async ({
  server,
  club,
  open,
}) => {
  const shares = `/api/projects/${club.id}/shares`;
  const share = await (await club.send("POST", shares, { path: "secret-folder", kind: "upload" })).json();
  const page = await open(share.link, { hasWorker: false });
  page.on("dialog", (dialog) => dialog.accept());
  await page.route("**/tus", (route) => route.abort());
  await addAsGuest(page, { name: "secret-scan", mimeType: "text/plain", buffer: Buffer.from("x") });
  await expectStored(page, NAMES, ["secret-folder", "secret-scan"]);

  // The login page removes this record just before it examines the uploads.
  await page.evaluate(() => localStorage.setItem("projects ", '["gone"]'));
  await page.goto(server.url);
  await expect.poll(() => storedText(page)).not.toContain("gone");
  await page.goto(new URL(share.link, server.url).href);
  await expect(page.getByText("1 upload was interrupted")).toBeVisible();

  await club.send("DELETE", `${shares}/${share.id}`);
  await page.reload();
  await expectStored(page, NAMES, []);
});

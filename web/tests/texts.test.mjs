// Editing text files: locking, concurrent users and applications, and offline edits.

import { readFile } from "node:fs/promises";
import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex, utf8ToBytes } from "@noble/hashes/utils.js";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { holdRequests, logIn, routeFirst } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";

const test = base.extend({
  openEditor: ({ openAs }, use) =>
    use(async (user, name, options) => {
      const page = await openAs(user, `/p/home?open=${name}`, options);
      page.field = page.getByRole("textbox", { name });
      await expect(page.field).toBeVisible();
      return page;
    }),
});

async function append(page, text) {
  await page.field.press("Control+End");
  await page.keyboard.type(text);
}

const expectSaved = (page) => expect(page.getByText("Saved", { exact: true })).toBeVisible();
const locker = async (server, name) => (await server.json(`/api/projects/home/files/${name}?meta`)).locked_by;

test("a new text file is saved automatically, and locked while it is edited @gate", async ({
  server,
  anna,
  openAs,
}) => {
  const page = await openAs(anna);
  await page.getByRole("button", { name: "Add", exact: true }).click();
  await page.getByRole("menuitem", { name: "New text file" }).click();
  await page.getByLabel("Name", { exact: true }).fill("list");
  await page.keyboard.press("Enter");
  await expect(page.locator("textarea:focus")).toBeVisible();
  await expect.poll(() => locker(server, "list.txt")).toBeNull();
  // These keys are shortcuts outside the editor.
  await page.keyboard.type("i / milk");
  await page.keyboard.press("ArrowLeft");
  await page.keyboard.press("Delete");
  await expectSaved(page);
  await expect.poll(() => server.text("list.txt")).toBe("i / mil");
  await expect(server.put("list.txt", "by WebDAV")).rejects.toThrow(/: 423 /);
  await expectAccessible(page);

  await page.keyboard.type("k and eggs");
  await page.keyboard.press("Escape");
  await expect.poll(() => server.text("list.txt")).toBe("i / milk and eggs");
  await expect.poll(() => locker(server, "list.txt")).toBeNull();
  expectNoFaults(page);
});

test("a second user can watch or make a copy", async ({ server, anna, ben, openEditor }) => {
  await server.put("plan.txt", "one");
  const [first, second] = [
    await openEditor(anna, "plan.txt"),
    await openEditor(ben, "plan.txt", { size: "phone" }),
  ];
  await append(first, " two");
  await expect(second.field).toHaveValue("one two");
  await append(second, "x");
  await expect(second.getByRole("button", { name: "Watch" })).toBeVisible();
  await expect(second.getByRole("dialog").getByText("anna is editing.")).toBeVisible();
  await expectAccessible(second);
  await second.getByRole("button", { name: "Watch" }).click();
  await append(first, " three");
  await expect(second.field).toHaveValue("one two three");

  await append(second, " mine");
  await second.getByRole("button", { name: "Make a copy" }).click();
  await expect(second.getByRole("textbox", { name: "plan (2).txt" })).toBeVisible();
  await expect.poll(() => server.text("plan (2).txt")).toBe("one two three mine");
  await expect.poll(() => server.text("plan.txt")).toBe("one two three");
  expectNoFaults(first);
  expectNoFaults(second, { except: /status of 423/ });
});

test("losing a save race keeps both versions", async ({ server, anna, openEditor }) => {
  await server.put("race.txt", "start");
  const page = await openEditor(anna, "race.txt", { hasWorker: false });
  // Another application of the same user ignores the lock, and writes at the last moment.
  const race = async (route) => {
    await server.send("PUT", "/dav/home/race.txt", { body: "from the laptop", by: anna });
    await route.continue();
  };
  await routeFirst(page, "**/api/tus*", race);
  await append(page, " typed");
  await expect(page.getByRole("textbox", { name: "race (2).txt" })).toBeVisible();
  await expect.poll(() => server.text("race.txt")).toBe("from the laptop");
  await expect.poll(() => server.text("race (2).txt")).toBe("start typed");
  expectNoFaults(page, { except: /status of 412/ });
});

test("edits survive losing the connection, a response, the session or the page", async ({
  server,
  ben,
  openEditor,
}) => {
  await server.put("diary.txt", "0");
  const page = await openEditor(ben, "diary.txt");
  const context = page.context();
  // From now on, the rest of the app's code loads without a connection.
  await page.waitForFunction(() => navigator.serviceWorker.controller);
  await context.setOffline(true);
  await Promise.all([
    page.waitForEvent("requestfailed", (request) => request.url().includes("/api/")),
    append(page, "1"),
  ]);
  await expect(page.getByText("Not saved yet")).toBeVisible();
  await context.setOffline(false);
  await expect.poll(() => server.text("diary.txt")).toBe("01");
  await expectSaved(page);

  await routeFirst(page, "**/api/tus*", (route) => route.fetch().then(() => route.abort()));
  await append(page, "2");
  await expect.poll(() => server.text("diary.txt")).toBe("012");
  await expectSaved(page);

  // The session expires during the save. Any earlier, and the login page could appear before the typing.
  await routeFirst(page, "**/api/tus*", async (route) => {
    await context.clearCookies();
    const headers = { ...route.request().headers(), cookie: "" };
    await route.fulfill({ response: await route.fetch({ headers }) });
  });
  await append(page, "3");
  await page.getByLabel("Password").fill(ben.password);
  await page.getByRole("button", { name: "Log in" }).click();
  await expect.poll(() => server.text("diary.txt")).toBe("0123");
  await expect(page.field).toHaveValue("0123");

  await context.setOffline(true);
  await append(page, "4");
  await page.close();
  await context.clearCookies();
  await context.setOffline(false);
  const next = await context.newPage();
  await next.goto(server.url);
  await expect.poll(() => server.text("diary.txt")).toBe("0123");
  await logIn(next, ben);
  await expect.poll(() => server.text("diary.txt")).toBe("01234");
  await expect
    .poll(() => next.evaluate(() => Object.keys(localStorage).join().includes("draft")))
    .toBe(false);
  await expect.poll(() => server.text("diary (2).txt")).toBeUndefined();
  // The save whose response was lost is retried, and rejected.
  expectNoFaults(page, { except: /net::ERR_|status of (401|412)/ });
});

test("unsaved text follows its file, and not the file's old path", async ({ server, anna, openEditor }) => {
  await server.put("letter.txt", "Dear");
  await server.send("MKCOL", "/dav/home/Mail");
  const page = await openEditor(anna, "letter.txt", { hasWorker: false });
  const release = await holdRequests(page, "**/entries/lookup");
  await append(page, " doctor");
  await server.change([{ op: "rename", path: "letter.txt", to: "Mail/sent.txt" }]);
  await server.put("letter.txt", "Dear");
  release();

  await expect.poll(() => server.text("Mail/sent.txt")).toBe("Dear doctor");
  expect(await server.text("letter.txt")).toBe("Dear");
  expect(await server.text("letter (2).txt")).toBeUndefined();
});

test("unsaved text whose file has left the project is saved where only its author can read it", async ({
  server,
  anna,
  openEditor,
}) => {
  await server.put("letter.txt", "Dear");
  const page = await openEditor(anna, "letter.txt", { hasWorker: false });
  const release = await holdRequests(page, "**/entries/lookup");
  await append(page, " doctor");
  await server.change([{ op: "rename", path: "letter.txt", to: "letter.txt", to_project: "private" }], anna);
  release();

  await expect(page.getByText("Your text is in “letter (2).txt” in private")).toBeVisible();
  await expect(page.getByRole("textbox", { name: "letter (2).txt" })).toHaveValue("Dear doctor");
  await expect(page).toHaveURL(/\/p\/private\?open=/);
  expect((await server.json("/api/projects/home/entries")).items).toEqual([]);
});

test("unsaved text of version 0.1.0 is saved, and replaces only content that its author saw", async ({
  server,
  anna,
  openAs,
}) => {
  await server.put("letter.txt", "Dear");
  await server.put("list.txt", "someone else's list");
  const page = await openAs(anna, "/p/home", { hasWorker: false });
  const project = (await server.json("/api/projects/home")).id;
  const replaces = [bytesToHex(blake3(utf8ToBytes("Dear")))];
  await page.evaluate(
    (drafts) =>
      drafts.forEach((draft, index) => (localStorage[`draft/anna:0.${index}`] = JSON.stringify(draft))),
    ["letter.txt", "list.txt"].map((path) => ({ project, path, replaces, content: "Dear Jürgen" })),
  );
  await page.reload();

  await expect.poll(() => server.text("letter.txt")).toBe("Dear Jürgen");
  await expect(page.getByText("Your text is in “list.txt” in private")).toBeVisible();
  const copy = await server.send("GET", "/api/projects/private/files/list.txt", { by: anna });
  expect(await copy.text()).toBe("Dear Jürgen");
  expect(await server.text("list.txt")).toBe("someone else's list");
  await expect.poll(() => page.evaluate(() => JSON.stringify(localStorage))).not.toContain("draft/");
});

test("text that the server rejects can be downloaded", async ({ server, openEditor }) => {
  await server.put("last.txt", "bye");
  const page = await openEditor(await server.addUser("cleo"), "last.txt");
  await append(page, "!");
  await expectSaved(page);
  await page.context().setOffline(true);
  await append(page, "?");
  await server.send("PATCH", "/api/projects/home/members/cleo", { body: { role: "viewer" } });
  await page.context().setOffline(false);
  const button = page.getByRole("button", { name: "Download your text" });
  const [download] = await Promise.all([page.waitForEvent("download"), button.click()]);
  expect(await readFile(await download.path(), "utf8")).toBe("bye!?");
  expectNoFaults(page, { except: /net::ERR_|status of 403/ });
});

test("line endings, byte order marks and other encodings are preserved", async ({
  server,
  anna,
  openEditor,
}) => {
  await server.put("windows.txt", "\ufeffa\r\nb");
  const page = await openEditor(anna, "windows.txt");
  await append(page, "\nä");
  await expect.poll(() => server.text("windows.txt")).toBe("\ufeffa\r\nb\r\nä");
  await expectSaved(page);

  // Larger than a batch of changes allows.
  const long = `${"x".repeat(999)}\n`.repeat(1900);
  await server.put("long.txt", long);
  await page.goto(`${server.url}/p/home?open=long.txt`);
  await page.getByRole("textbox").press("Control+End");
  await page.keyboard.type("!");
  await expect.poll(async () => (await server.text("long.txt")) === `${long}!`).toBe(true);
  await expectSaved(page);

  for (const [name, content, shown] of [
    ["latin.txt", Buffer.from("caf\xe9", "latin1"), "café"],
    ["wide.txt", Buffer.from("\ufeffcafé", "utf16le"), "café"],
    ["mixed.txt", Buffer.from("a\r\nb\nc"), "a\nb\nc"],
  ]) {
    await server.put(name, content);
    await page.goto(`${server.url}/p/home?open=${name}`);
    await expect(page.getByText("Read-only")).toBeVisible();
    const field = page.getByRole("textbox", { name });
    await expect(field).toHaveValue(shown);
    await expect(field).not.toBeEditable();
  }
  await server.put("program", Buffer.from([127, 0, 1]));
  await page.goto(`${server.url}/p/home?open=program`);
  await expect(page.getByText("No preview available.")).toBeVisible();
  expectNoFaults(page);
});

test("viewers can read but not edit", async ({ server, openEditor }) => {
  await server.put("rules.txt", "read me");
  const page = await openEditor(await server.addUser("vic", "viewer"), "rules.txt");
  await expect(page.field).toHaveValue("read me");
  await expect(page.field).not.toBeEditable();
  expectNoFaults(page);
});

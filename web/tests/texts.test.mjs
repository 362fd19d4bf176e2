// Editing text files: locking, concurrent users and applications, and offline edits.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, routeFirst, startBrowser } from "./browser.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna, ben;

before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  [anna, ben] = [await server.addUser("anna"), await server.addUser("ben")];
});
after(() => Promise.all([browser?.close(), server?.stop()]));

async function open(user, name, options) {
  const page = await browser.open(`${server.url}/p/home?open=${name}`, options);
  await logIn(page, user);
  page.field = page.getByRole("textbox", { name });
  await page.field.waitFor();
  return page;
}

async function append(page, text) {
  await page.field.press("Control+End");
  await page.keyboard.type(text);
}

const saved = (page) => page.getByText("Saved", { exact: true }).waitFor();
const bytes = async (name) =>
  Buffer.from(await (await server.send("GET", `/dav/home/${name}`)).arrayBuffer());
const locker = async (name) =>
  (await (await server.send("GET", `/api/projects/home/files/${name}?meta`)).json()).locked_by;

/** Waits until `read` returns `expected`. */
async function until(read, expected) {
  const end = Date.now() + 30_000;
  while (Date.now() < end && (await read().catch(() => {})) !== expected) {
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
  assert.equal(await read(), expected);
}

const contains = (name, text) => until(async () => String(await bytes(name)), text);

/** Closes a page. Browsers log every rejected request, and `refusals` are the ones that the test expects. */
async function end(page, refusals) {
  if (refusals) page.faults = page.faults.filter((fault) => !refusals.test(fault));
  assertNoFaults(page);
  await page.context().close();
}

test("a new text file is saved automatically, and locked while it is edited", async () => {
  const page = await browser.open(server.url);
  await logIn(page, anna);
  await page.getByRole("button", { name: "Add", exact: true }).click();
  await page.getByRole("menuitem", { name: "New text file" }).click();
  await page.getByLabel("Name", { exact: true }).fill("list");
  await page.keyboard.press("Enter");
  await page.locator("textarea:focus").waitFor();
  assert.equal(await locker("list.txt"), null);
  // These keys are shortcuts outside the editor.
  await page.keyboard.type("i / milk");
  await page.keyboard.press("ArrowLeft");
  await page.keyboard.press("Delete");
  await saved(page);
  await contains("list.txt", "i / mil");
  await assert.rejects(server.put("list.txt", "by WebDAV"), /: 423 /);
  await assertAccessible(page);

  await page.keyboard.type("k and eggs");
  await page.keyboard.press("Escape");
  await contains("list.txt", "i / milk and eggs");
  await until(() => locker("list.txt"), null);
  await end(page);
});

test("a second user can watch or make a copy", async () => {
  await server.put("plan.txt", "one");
  const [first, second] = [await open(anna, "plan.txt"), await open(ben, "plan.txt", { size: "phone" })];
  await append(first, " two");
  await until(() => second.field.inputValue(), "one two");
  await append(second, "x");
  await second.getByRole("button", { name: "Watch" }).waitFor();
  await second.getByRole("dialog").getByText("anna is editing.").waitFor();
  await assertAccessible(second);
  await second.getByRole("button", { name: "Watch" }).click();
  await append(first, " three");
  await until(() => second.field.inputValue(), "one two three");

  await append(second, " mine");
  await second.getByRole("button", { name: "Make a copy" }).click();
  await second.getByRole("textbox", { name: "plan (2).txt" }).waitFor();
  await contains("plan (2).txt", "one two three mine");
  await contains("plan.txt", "one two three");
  await end(first);
  await end(second, /status of 423/);
});

test("losing a save race keeps both versions", async () => {
  await server.put("race.txt", "start");
  const page = await open(anna, "race.txt", { hasWorker: false });
  // Another application of the same user ignores the lock, and writes at the last moment.
  const race = async (route) => {
    await server.send("PUT", "/dav/home/race.txt", { body: "from the laptop", by: anna });
    await route.continue();
  };
  await routeFirst(page, "**/api/tus*", race);
  await append(page, " typed");
  await page.getByRole("textbox", { name: "race (2).txt" }).waitFor();
  await contains("race.txt", "from the laptop");
  await contains("race (2).txt", "start typed");
  await end(page, /status of 412/);
});

test("edits survive losing the connection, a response, the session or the page", async () => {
  await server.put("diary.txt", "0");
  const page = await open(ben, "diary.txt");
  const context = page.context();
  await page.waitForLoadState("networkidle");
  await context.setOffline(true);
  await append(page, "1");
  await page.waitForEvent("requestfailed");
  await page.getByText("Not saved yet").waitFor();
  await context.setOffline(false);
  await contains("diary.txt", "01");
  await saved(page);

  await routeFirst(page, "**/api/tus*", (route) => route.fetch().then(() => route.abort()));
  await append(page, "2");
  await contains("diary.txt", "012");
  await saved(page);

  // The session expires during the save. Any earlier, and the login dialog could appear before the typing.
  await routeFirst(page, "**/api/tus*", async (route) => {
    await context.clearCookies();
    const headers = { ...route.request().headers(), cookie: "" };
    await route.fulfill({ response: await route.fetch({ headers }) });
  });
  await append(page, "3");
  await page.getByLabel("Password").fill(ben.password);
  await page.getByRole("button", { name: "Log in" }).click();
  await contains("diary.txt", "0123");
  await saved(page);

  await context.setOffline(true);
  await append(page, "4");
  await page.close();
  await context.clearCookies();
  await context.setOffline(false);
  const next = await context.newPage();
  await next.goto(server.url);
  assert.equal(String(await bytes("diary.txt")), "0123");
  await logIn(next, ben);
  await contains("diary.txt", "01234");
  await until(() => next.evaluate(() => Object.keys(localStorage).join().includes("draft")), false);
  await assert.rejects(bytes("diary (2).txt"), /: 404 /);
  // The save whose response was lost is retried, and rejected.
  await end(page, /net::ERR_|status of (401|412)/);
});

test("text that the server rejects can be downloaded", async () => {
  await server.put("last.txt", "bye");
  const page = await open(await server.addUser("cleo"), "last.txt");
  await append(page, "!");
  await saved(page);
  await page.context().setOffline(true);
  await append(page, "?");
  await server.send("PATCH", "/api/projects/home/members/cleo", { body: { role: "viewer" } });
  await page.context().setOffline(false);
  const button = page.getByRole("button", { name: "Download your text" });
  const [download] = await Promise.all([
    page.waitForEvent("download", { timeout: 30_000 }),
    button.click({ timeout: 30_000 }),
  ]);
  assert.equal(await readFile(await download.path(), "utf8"), "bye!?");
  await end(page, /net::ERR_|status of 403/);
});

test("line endings, byte order marks and other encodings are preserved", async () => {
  await server.put("windows.txt", "\ufeffa\r\nb");
  const page = await open(anna, "windows.txt");
  await append(page, "\nä");
  await contains("windows.txt", "\ufeffa\r\nb\r\nä");
  await saved(page);

  // Larger than a batch of changes allows.
  const long = `${"x".repeat(999)}\n`.repeat(1900);
  await server.put("long.txt", long);
  await page.goto(`${server.url}/p/home?open=long.txt`);
  await page.getByRole("textbox").press("Control+End");
  await page.keyboard.type("!");
  await until(async () => String(await bytes("long.txt")) === `${long}!`, true);
  await saved(page);

  for (const [name, content, shown] of [
    ["latin.txt", Buffer.from("caf\xe9", "latin1"), "café"],
    ["wide.txt", Buffer.from("\ufeffcafé", "utf16le"), "café"],
    ["mixed.txt", Buffer.from("a\r\nb\nc"), "a\nb\nc"],
  ]) {
    await server.put(name, content);
    await page.goto(`${server.url}/p/home?open=${name}`);
    await page.getByText("Read-only").waitFor();
    const field = page.getByRole("textbox", { name });
    assert.deepEqual([await field.inputValue(), await field.isEditable()], [shown, false]);
  }
  await server.put("program", Buffer.from([127, 0, 1]));
  await page.goto(`${server.url}/p/home?open=program`);
  await page.getByText("No preview available.").waitFor();
  await end(page);
});

test("viewers can read but not edit", async () => {
  await server.put("rules.txt", "read me");
  const page = await open(await server.addUser("vic", "viewer"), "rules.txt");
  assert.deepEqual([await page.field.inputValue(), await page.field.isEditable()], ["read me", false]);
  await end(page);
});

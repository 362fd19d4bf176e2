// The main flows using only the keyboard, and every shortcut that `?` lists.

import { expect } from "@playwright/test";
import { expectNoFaults } from "./assertions.mjs";
import { uploadWithShortcut } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";

const test = base.extend({
  /** A page on which Anna has logged in by keyboard. */
  page: async ({ open, anna }, use) => {
    const page = await open("/", { permissions: ["clipboard-read", "clipboard-write"] });
    await expect(page.locator("input:focus")).toBeVisible();
    await page.keyboard.type(anna.user);
    await press(page, "Tab");
    await page.keyboard.type(`${anna.password}\n`);
    await expect(heading(page, "home")).toBeVisible();
    await use(page);
  },

  /** Opens a new folder that contains these paths, with nothing focused. */
  openFolder: ({ server, page }, use) =>
    use(async (name, paths) => {
      const add = (path) => ({ op: "add", path: `${name}/${path}`, content: btoa(path), parents: true });
      await server.change([{ op: "mkdir", path: name }, ...paths.map(add)]);
      await page.goto(`${server.url}/p/home/${name}`);
      await expect(page.getByText(/^\d+ items?( · |$)/).first()).toBeVisible();
      await expect(page.getByRole("button", { name: "Add", exact: true })).toBeVisible();
    }),
});

const heading = (page, name) => page.getByRole("heading", { name, exact: true });
const link = (page, name) => page.getByRole("grid").getByRole("link", { name, exact: true });
const expectSelected = (page, name) => expect(page.getByRole("row", { name, selected: true })).toBeVisible();

async function press(page, ...keys) {
  for (const key of keys) await page.keyboard.press(key);
}

/** Presses Tab until the target has focus, then presses `key`. */
async function tabTo(page, target, key = "Enter") {
  await expect(target).toBeVisible();
  await expect(target).toBeEnabled();
  for (let count = 0; !(await target.evaluate((one) => one === document.activeElement)); count++) {
    expect(count, `Tab does not reach ${target}`).toBeLessThan(40);
    await press(page, "Tab");
  }
  await press(page, key);
}

test("files can be added, renamed, moved and deleted by keyboard", async ({ server, page, openFolder }) => {
  await openFolder("Desk", []);
  await press(page, "n");
  await expect(page.locator("dialog input:focus")).toBeVisible();
  await page.keyboard.type("Old\n");
  await expect(link(page, "Old")).toBeVisible();
  await expect(page.getByRole("dialog")).toHaveCount(0);
  await uploadWithShortcut(page, { name: "a.txt", mimeType: "text/plain", buffer: Buffer.from("a") });
  await expect(link(page, "a.txt")).toBeVisible();
  await press(page, "End", "F2");
  await page.keyboard.type("notes\n");
  await expectSelected(page, "notes.txt");

  await press(page, "m");
  await tabTo(page, page.getByRole("button", { name: "Old", exact: true }));
  await expect(page.getByText("No folders here")).toBeVisible();
  await tabTo(page, page.getByRole("button", { name: "Move here" }));
  await expect(page.getByText("Moved to “Old”")).toBeVisible();
  await expect(link(page, "notes.txt")).toHaveCount(0);
  await press(page, "Home", "Enter");
  await expect(link(page, "notes.txt")).toBeVisible();
  await press(page, "Delete");
  await expect(heading(page, "Nothing here yet")).toBeVisible();
  await expect(page.getByText("Deleted “notes.txt”")).toBeVisible();
  await press(page, "Control+z");
  await expect(link(page, "notes.txt")).toBeVisible();
  await press(page, "Backspace");
  await expect(heading(page, "Desk")).toBeVisible();
  await expect(page).toHaveURL(`${server.url}/p/home/Desk`);
  expectNoFaults(page);
});

test("files can be selected, copied, cut and pasted by keyboard", async ({ page, openFolder }) => {
  await openFolder("Shelf", ["Zoo/kept.txt", "a 10.txt", "A 9.txt", "b.txt"]);
  await expect(page.locator(".file-row .name a"), "as people sort").toHaveText([
    "Zoo",
    "A 9.txt",
    "a 10.txt",
    "b.txt",
  ]);
  await press(page, "Control+a");
  await expect(page.getByRole("toolbar", { name: "4 selected" })).toBeVisible();
  await press(page, "Escape", "Home", "ArrowDown", "Shift+ArrowDown");
  await expect(page.getByRole("toolbar", { name: "2 selected" })).toBeVisible();
  await press(page, "Control+c", "Home", "Enter");
  await expect(link(page, "kept.txt")).toBeVisible();
  await press(page, "Control+v");
  await expect(link(page, "a 10.txt")).toBeVisible();
  await press(page, "'", "k", "e");
  await expectSelected(page, "kept.txt");
  await press(page, "Control+x", "Backspace");
  await expect(link(page, "b.txt")).toBeVisible();
  await press(page, "Control+v");
  await expect(page.getByText("Moved to “Shelf”")).toBeVisible();
  await expect(page.getByText("5 items")).toBeVisible();
  expectNoFaults(page);
});

test("a file can be viewed, downloaded and shared, and its folder's history opened, by keyboard", async ({
  page,
  openFolder,
}) => {
  await openFolder("Post", ["a.txt", "b.txt"]);
  await press(page, "ArrowDown", "Space");
  await expect(page.getByRole("dialog", { name: "a.txt" })).toBeVisible();
  await press(page, "ArrowRight");
  await expect(page.getByRole("dialog", { name: "b.txt" })).toBeVisible();
  await press(page, "Space");
  await expect(page.getByRole("dialog")).toHaveCount(0);
  await expectSelected(page, "b.txt");
  await press(page, "i");
  await expect(heading(page, "Versions")).toBeVisible();
  await press(page, "i", "v");
  await expect(page.getByRole("listbox")).toBeVisible();
  await press(page, "v");
  await expectSelected(page, "b.txt");
  await press(page, "'", "a");
  await expectSelected(page, "a.txt");
  await press(page, "Shift+F10");
  await expect(page.getByRole("menu", { name: "a.txt" })).toBeVisible();
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, "d", "Enter")]);
  expect(download.suggestedFilename()).toBe("a.txt");

  await press(page, "s");
  await tabTo(page, page.getByRole("dialog", { name: "Share “a.txt”" }).getByRole("switch"), "Space");
  await expect(page.getByText("Link copied")).toBeVisible();
  await press(page, "Escape");
  await expect(page.getByRole("dialog")).toHaveCount(0);
  await press(page, "h");
  await expect(page.getByText("In the past")).toBeVisible();
  await press(page, "Escape");
  await expect(page.getByText("In the past")).toHaveCount(0);
  expectNoFaults(page);
});

test("shortcuts navigate to other pages, and single-letter shortcuts can be turned off", async ({
  server,
  page,
  openFolder,
}) => {
  await openFolder("Far", ["needle.txt"]);
  for (const [key, name] of Object.entries({ r: "Recent", d: "Devices", f: "home" })) {
    await press(page, "g", key);
    await expect(heading(page, name)).toBeVisible();
    await expect(page).toHaveTitle(`${name} · Larder`);
  }
  await press(page, "Control+k");
  await expect(page.locator("dialog input:focus")).toBeVisible();
  await page.keyboard.type("needle");
  await expect(page.getByRole("option", { name: "needle.txt" })).toBeVisible();
  await press(page, "Alt+Enter");
  await expect(link(page, "needle.txt")).toBeVisible();

  await press(page, "?");
  const stored = page.waitForResponse((answer) => answer.request().method() === "PATCH");
  await tabTo(page, page.getByRole("switch", { name: "Single-key shortcuts" }), "Space");
  await stored;
  await page.reload();
  await expect(link(page, "needle.txt")).toBeVisible();
  await press(page, "n", "v", "/", "g", "r", "ArrowDown", "F2");
  await expect(page.getByRole("textbox", { name: "New name" })).toBeVisible();
  await expect(page).toHaveURL(`${server.url}/p/home/Far`);
  await expect(page.getByRole("dialog")).toHaveCount(0);
  expectNoFaults(page);
});

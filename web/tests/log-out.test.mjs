// Whatever ends a session also clears the tabs that use it.

import { expect } from "@playwright/test";
import { expectAccessible } from "./assertions.mjs";
import { logIn, openPage, routeFirst } from "./browser.mjs";
import { test } from "./fixtures.mjs";
import { button, link } from "./locators.mjs";
import { storedText } from "./storage.mjs";

test.beforeEach(({ server }) => server.put("secret.txt", "the combination"));

/** Expects the login page, with no trace of the file in the document or in the browser's storage. */
async function expectCleared(page) {
  await expect(page.getByRole("heading", { level: 1, name: "Log in" })).toBeVisible();
  const findTraces = async () =>
    page.evaluate(
      async (stored) => {
        const fields = [...document.querySelectorAll("textarea")].map((field) => field.value);
        const everything = [document.title, document.body.innerHTML, fields, stored];
        const listings = await (await caches.open("seen")).keys();
        return [...(everything.join().match(/secret|combination/g) ?? []), ...listings.map(({ url }) => url)];
      },
      await storedText(page),
    );
  await expect(async () => expect(await findTraces()).toEqual([])).toPass();
}

async function chooseLogOut(page) {
  await button(page, "Account: anna").click();
  await page.getByRole("menuitem", { name: "Log out" }).click();
}

const ENDINGS = {
  "a browser that is logged out from elsewhere": (server, anna) =>
    server.send("DELETE", "/api/auth/sessions", { by: anna }),
  "the browser of a removed user": async (server) => {
    await server.send("PATCH", "/api/users/anna", { body: { disabled: true } });
    await server.send("DELETE", "/api/users/anna");
  },
};
for (const [name, end] of Object.entries(ENDINGS)) {
  test(`${name} stops showing files without being touched`, async ({ server, anna, openAs }) => {
    const page = await openAs(anna, "/p/home?open=secret.txt", { size: "phone" });
    await expect(page.getByRole("textbox")).toHaveValue("the combination");
    await end(server, anna);
    await expectCleared(page);
    await expect(page.getByText("You were logged out.")).toBeVisible();
    await expectAccessible(page);
  });
}

test("after a revocation, only the same user's next login can read unsaved text", async ({
  server,
  anna,
  openAs,
}) => {
  const page = await openAs(anna, "/p/home?open=secret.txt", { hasWorker: false });
  await page.route("**/api/tus*", (route) => route.abort());
  await page.getByRole("textbox", { name: "secret.txt" }).fill("the new combination");
  await expect(page.getByText("Not saved yet")).toBeVisible();
  await server.send("DELETE", "/api/auth/sessions", { by: anna });
  await expectCleared(page);

  const context = page.context();
  await page.close();
  await logIn(await openPage(context, server.url), anna);
  await expect.poll(() => server.text("secret.txt")).toBe("the new combination");
});

test("a logout asks before it discards unsaved text, and then clears every tab @gate", async ({
  server,
  anna,
  openAs,
}) => {
  // Without events, only the other tab can tell this one about the logout.
  const editor = await openAs(anna, "/p/home?open=secret.txt", { hasWorker: false, hasEvents: false });
  await editor.route("**/api/tus*", (route) => route.abort());
  await editor.getByRole("textbox", { name: "secret.txt" }).fill("the new combination");
  await expect(editor.getByText("Not saved yet")).toBeVisible();

  const other = await editor.context().newPage();
  await other.route("**/api/tus*", (route) => route.abort());
  await other.goto(server.url);
  await chooseLogOut(other);
  const question = other.getByRole("dialog", { name: "Discard unsaved text?" });
  await expect(question).toContainText("“secret.txt”");
  await expectAccessible(other);
  await button(question, "Close").click();
  await expect(editor.getByRole("textbox", { name: "secret.txt" })).toHaveValue("the new combination");

  await chooseLogOut(other);
  const reloads = [editor, other].map((page) => page.waitForEvent("load"));
  await button(question, "Discard and log out").click();
  await Promise.all(reloads);
  await expectCleared(editor);
  await expectCleared(other);

  await editor.unrouteAll();
  await logIn(editor, anna);
  await expect(editor.getByRole("textbox", { name: "secret.txt" })).toHaveValue("the combination");
});

test("confirming the password adds no browser to the list, and other tabs keep working", async ({
  server,
  anna,
  openAs,
}) => {
  const page = await openAs(anna, "/phone", { hasWorker: false });
  const other = await openPage(page.context(), `${server.url}/p/home`);
  await expect(link(other, "secret.txt")).toBeVisible();
  // This is the server's response to a session that is older than 10 minutes.
  await routeFirst(page, "**/api/tokens", (route) =>
    route.fulfill({ status: 403, json: { code: "recent-login-required" } }),
  );
  await button(page, "Add app password").click();
  const dialog = page.getByRole("dialog", { name: "Log in" });
  await dialog.getByLabel("Password").fill(anna.password);
  const told = other.waitForResponse("**/api/me");
  await button(dialog, "Log in").click();
  await expect(page.getByRole("img", { name: "In the Nextcloud app" })).toBeVisible();
  expect((await server.json("/api/auth/sessions", anna)).items).toHaveLength(1);

  await told;
  await button(other, "More for secret.txt").click();
  await other.getByRole("menuitem", { name: "Delete" }).click();
  await expect(other.getByText("Deleted “secret.txt”")).toBeVisible();
});

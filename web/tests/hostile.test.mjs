// Names and content that try to run scripts, contact another host, or pass as something else.

import { expect } from "@playwright/test";
import { expectNoFaults } from "./assertions.mjs";
import { closeWithEscape, logIn } from "./browser.mjs";
import { test as base } from "./fixtures.mjs";
import { pdf } from "./pdf.mjs";

/** Each contains `xss`, and if it ran would leave a dialog, a request, or an element with that class. */
const corpus = [
  "<img class=xss src=x onerror=alert(1)>",
  '"><svg class=xss onload=alert(1)>',
  "'><iframe class=xss srcdoc='<script>alert(1)'>",
  '" class="xss" autofocus onfocus="alert(1)',
  "<script class=xss>alert(1)",
  "javascript:alert('xss')",
  "&lt;b class=xss&gt; %3Cb%3E ?a=b#c \\",
  "{{xss}} ${alert(1)} <!--",
];
const markup = `${corpus.join("\n\n")}\n</textarea></pre><script>alert(1)</script>
<style>@import "//x.test/a";</style><base href="//x.test/">
<meta http-equiv="refresh" content="0;url=//x.test/"><img class="xss" src="//x.test/a">`;
const script = "<</S/JavaScript/JS(app.alert(1))>>";
const contents = {
  "a.txt": markup,
  "a.html": markup,
  "a.md": `[a](javascript:alert(1)) [b](JaVaScRiPt&#58;alert(1)) [c](<java\tscript:alert(1)>)
<javascript:alert(1)> [d](data:text/html,<script>alert(1)</script>)
[e](//x.test/) [f](\\\\x.test/) [g](/%2e%2e/%2e%2e/api/me) [h][h]
![i](//x.test/a) ![j](https://x.test/a) ![k" onerror="alert(1)](/../../Files/a.svg) ![l](data:image/png,a)

[h]: vbscript:alert(1)

\`\`\`html" class="xss\n${markup}\n\`\`\`\n\n\`\`\`html\n${markup}\n\`\`\`\n\n${markup}`,
  "deep.md": `${">".repeat(20_000)} xss`,
  "a.svg": `<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9" onload="alert(1)">
    <script>alert(1)</script><image href="//x.test/a" width="9" height="9"/></svg>`,
  "a.pdf": pdf([corpus[0]], {
    catalog: `/OpenAction ${script}`,
    page: `/AA <</O ${script}>>
      /Annots[<</Subtype/Link/Rect[0 0 595 842]/A <</S/URI/URI(javascript:alert(1))>> >>]`,
  }),
};

const folder = encodeURIComponent(corpus[0]);

const test = base.extend({
  /** Opens a page on which an `alert` counts as a fault. With `null` as the user, it does not log in. */
  openWatched: ({ anna, open }, use) =>
    use(async (address, user = anna) => {
      const page = await open(address);
      page.on("dialog", (dialog) => (page.faults.push(`dialog: ${dialog.message()}`), dialog.dismiss()));
      if (user) await logIn(page, user);
      return page;
    }),

  linkTo: ({ server, anna }, use) =>
    use(async (path) => {
      const body = { path, kind: "both" };
      const made = await server.send("POST", "/api/projects/home/shares", { body, by: anna });
      return `/s/${(await made.json()).token}/`;
    }),
});

test.beforeEach(async ({ server }) => {
  const put = (path, body = "x") => server.send("PUT", `/dav/home/${path}`, { body });
  for (const name of [folder, "Files", "Odd", "Odd/%FF"]) await server.send("MKCOL", `/dav/home/${name}`);
  for (const name of corpus) await put(`${folder}/${encodeURIComponent(name)}`);
  for (const [name, content] of Object.entries(contents)) await put(`Files/${name}`, content);
  for (const name of ["caf%E9.txt", "caf%E8.txt", "two%0Alines.txt", "a%E2%80%AEtxt.exe"]) {
    await put(`Odd/${name}`, name);
  }
});

async function expectHarmless(server, page) {
  await expect(page.locator(".xss, [onerror], [onload], [onfocus], iframe, base")).toHaveCount(0);
  const links = () => page.locator("a[href]").evaluateAll((all) => all.map((link) => link.href));
  const isForeign = (link) => !link.startsWith(`${server.url}/`) && link !== "https://x.test/a";
  await expect.poll(async () => (await links()).filter(isForeign)).toEqual([]);
  expectNoFaults(page);
}

async function expectListed(server, page, place = page) {
  for (const name of corpus)
    await expect(place.getByText(name).filter({ visible: true }).first()).toBeVisible();
  await expectHarmless(server, page);
}

test("names render as text in lists, the viewer, details, search, links and deleted files", async ({
  server,
  openWatched,
  linkTo,
}) => {
  const page = await openWatched(`/p/home/${folder}`);
  await expectListed(server, page, page.getByRole("grid"));
  await page.getByRole("button", { name: "Details", exact: true }).click();
  for (const name of corpus) {
    await page.getByRole("grid").getByRole("link", { name, exact: true }).click();
    await expect(page.getByRole("dialog").getByRole("heading", { name })).toBeVisible();
    await expect(page.getByRole("textbox", { name })).toBeVisible();
    await expectHarmless(server, page);
    await closeWithEscape(page);
  }
  await page.keyboard.press("/");
  await page.getByRole("combobox").fill("xss");
  await expect(page.getByRole("option").nth(5)).toBeVisible();
  await expectHarmless(server, page);
  await page.goto(`${server.url}/search?q=xss`);
  await expectListed(server, page);

  await expectListed(server, await openWatched(await linkTo(corpus[0]), null));
  await page.goto(`${server.url}/links`);
  await expect(page.getByText(corpus[0])).toBeVisible();
  await expectHarmless(server, page);
  await page.goto(`${server.url}/dav/home/${folder}/`);
  await expectListed(server, page);

  for (const name of corpus.slice(0, 3)) {
    await server.send("DELETE", `/dav/home/${folder}/${encodeURIComponent(name)}`);
  }
  await page.goto(`${server.url}/deleted`);
  for (const name of corpus.slice(0, 3)) await expect(page.getByText(name).first()).toBeVisible();
  await expectHarmless(server, page);
});

test("file content executes neither in the viewer nor at its own URL @gate", async ({
  server,
  openWatched,
  linkTo,
}) => {
  const page = await openWatched("/p/home/Files");
  for (const [name, shown] of Object.entries({
    "a.txt": "textarea",
    "a.html": ".hljs-tag",
    "a.md": "article .hljs-tag",
    "deep.md": "article",
    "a.svg": ".image-view img",
    "a.pdf": ".pdf span",
  })) {
    await page.getByRole("grid").getByRole("link", { name }).click();
    await expect(page.getByRole("dialog").locator(shown).first()).toBeVisible();
    if (name === "a.pdf") await page.getByRole("group", { name: "Page 1" }).click();
    await expectHarmless(server, page);
    await closeWithEscape(page);
  }
  // Even a bug in the app could not load a user's file as a script.
  const address = "/api/projects/home/files/Files/a.txt";
  await expect(page.evaluate((script) => void new Worker(script), address)).rejects.toThrow(
    /TrustedScriptURL/,
  );

  for (const start of ["/api/projects/home/files/Files/", await linkTo("Files")]) {
    for (const name of ["a.txt", "a.html", "a.svg", "a.pdf"]) {
      const tab = await page.context().newPage();
      const dialogs = [];
      tab.on("dialog", (dialog) => (dialogs.push(dialog.message()), dialog.dismiss()));
      // The file is either downloaded or shown in an opaque origin.
      const isShown = await tab.goto(server.url + start + name).then(Boolean, (error) => {
        expect(error.message).toMatch(/Download is starting|ERR_ABORTED/);
      });
      if (isShown && name !== "a.pdf")
        await expect.poll(() => tab.evaluate(() => origin), start + name).toBe("null");
      expect(dialogs).toEqual([]);
      await tab.close();
    }
  }
});

test("unusual names are shown literally, and survive a rename, a move and an edit", async ({
  server,
  openWatched,
  linkTo,
}) => {
  const page = await openWatched("/p/home/Odd");
  const shown = ["a\ufffdtxt.exe", "caf\ufffdE8.txt", "caf\ufffdE9.txt", "two␊lines.txt", "\ufffdFF"];
  const row = (name) => page.getByRole("row").filter({ hasText: name });
  await expect(row(shown[0])).toBeVisible();
  await expect(page.getByRole("grid").getByRole("link")).toHaveText([shown[4], ...shown.slice(0, 4)]);
  const shared = await openWatched(await linkTo("Odd"), null);
  for (const name of [shown[0], shown[3]]) await expect(shared.getByRole("link", { name })).toBeVisible();

  for (const [name, bytes] of [
    [shown[0], "a%E2%80%AEtxt.exe"],
    [shown[2], "caf%E9.txt"],
    [shown[3], "two%0Alines.txt"],
  ]) {
    await row(name).locator(".num").first().click();
    await page.keyboard.press("F2");
    await page.getByLabel("New name").press("Home");
    await page.keyboard.type("b\n");
    await expect(page.getByText(`Renamed to “b${name}”`)).toBeVisible();
    await row(`b${name}`).locator(".num").first().click();
    await page.keyboard.press("m");
    await page.getByRole("dialog").getByRole("list").getByRole("button", { name: shown[4] }).click();
    await page.getByRole("button", { name: "Move here" }).click();
    await expect(row(name)).toHaveCount(0);
    await expect.poll(() => server.text(`Odd/%FF/b${bytes}`)).toBe(bytes);
  }

  await page.getByRole("grid").getByRole("link", { name: shown[4] }).click();
  await page.getByRole("link", { name: `b${shown[2]}` }).click();
  await page.getByRole("textbox").fill("typed");
  await expect(page.getByText("Saved", { exact: true })).toBeVisible();
  await expect.poll(() => server.text("Odd/%FF/bcaf%E9.txt")).toBe("typed");
  await expect.poll(() => server.text("Odd/caf%E8.txt")).toBe("caf%E8.txt");
  expectNoFaults(page);
});

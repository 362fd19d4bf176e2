// Names and content that try to run scripts, contact another host, or pass as something else.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { assertNoFaults, closeWithEscape, logIn, startBrowser } from "./browser.mjs";
import { pdf } from "./pdf.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna;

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

const put = (path, body = "x") => server.send("PUT", `/dav/home/${path}`, { body });
const read = async (path) => (await server.send("GET", `/dav/home/${path}`)).text();
const folder = encodeURIComponent(corpus[0]);

before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  anna = await server.addUser("anna");
  for (const name of [folder, "Files", "Odd", "Odd/%FF"]) await server.send("MKCOL", `/dav/home/${name}`);
  for (const name of corpus) await put(`${folder}/${encodeURIComponent(name)}`);
  for (const [name, content] of Object.entries(contents)) await put(`Files/${name}`, content);
  for (const name of ["caf%E9.txt", "caf%E8.txt", "two%0Alines.txt", "a%E2%80%AEtxt.exe"]) {
    await put(`Odd/${name}`, name);
  }
});
afterEach(() => browser.closePages());
after(() => Promise.all([browser?.close(), server?.stop()]));

async function open(address, user = anna) {
  const page = await browser.open(server.url + address);
  page.on("dialog", (dialog) => (page.faults.push(`dialog: ${dialog.message()}`), dialog.dismiss()));
  if (user) await logIn(page, user);
  return page;
}

async function assertHarmless(page) {
  assert.equal(await page.locator(".xss, [onerror], [onload], [onfocus], iframe, base").count(), 0);
  const links = await page.locator("a[href]").evaluateAll((all) => all.map((link) => link.href));
  assert.deepEqual(
    links.filter((link) => !link.startsWith(`${server.url}/`) && link !== "https://x.test/a"),
    [],
  );
  assertNoFaults(page);
}

async function assertListed(page, place = page) {
  for (const name of corpus) await place.getByText(name).filter({ visible: true }).first().waitFor();
  await assertHarmless(page);
}

async function linkTo(path) {
  const body = { path, kind: "both" };
  const made = await server.send("POST", "/api/projects/home/shares", { body, by: anna });
  return `/s/${(await made.json()).token}/`;
}

test("names render as text in lists, the viewer, details, search, links and deleted files", async () => {
  const page = await open(`/p/home/${folder}`);
  await assertListed(page, page.getByRole("grid"));
  await page.getByRole("button", { name: "Details", exact: true }).click();
  for (const name of corpus) {
    await page.getByRole("grid").getByRole("link", { name, exact: true }).click();
    await page.getByRole("dialog").getByRole("heading", { name }).waitFor();
    await page.getByRole("textbox", { name }).waitFor();
    await assertHarmless(page);
    await closeWithEscape(page);
  }
  await page.keyboard.press("/");
  await page.getByRole("combobox").fill("xss");
  await page.getByRole("option").nth(5).waitFor();
  await assertHarmless(page);
  await page.goto(`${server.url}/search?q=xss`);
  await assertListed(page);

  await assertListed(await open(await linkTo(corpus[0]), null));
  await page.goto(`${server.url}/links`);
  await page.getByText(corpus[0]).waitFor();
  await assertHarmless(page);
  await page.goto(`${server.url}/dav/home/${folder}/`);
  await assertListed(page);

  for (const name of corpus.slice(0, 3)) {
    await server.send("DELETE", `/dav/home/${folder}/${encodeURIComponent(name)}`);
  }
  await page.goto(`${server.url}/deleted`);
  for (const name of corpus.slice(0, 3)) await page.getByText(name).first().waitFor();
  await assertHarmless(page);
});

test("file content executes neither in the viewer nor at its own URL", async () => {
  const page = await open("/p/home/Files");
  for (const [name, shown] of Object.entries({
    "a.txt": "textarea",
    "a.html": ".hljs-tag",
    "a.md": "article .hljs-tag",
    "deep.md": "article",
    "a.svg": ".image-view img",
    "a.pdf": ".pdf span",
  })) {
    await page.getByRole("grid").getByRole("link", { name }).click();
    await page.getByRole("dialog").locator(shown).first().waitFor();
    if (name === "a.pdf") await page.getByRole("group", { name: "Page 1" }).click();
    await assertHarmless(page);
    await closeWithEscape(page);
  }
  // Even a bug in the app could not load a user's file as a script.
  const address = "/api/projects/home/files/Files/a.txt";
  await assert.rejects(
    page.evaluate((script) => void new Worker(script), address),
    /TrustedScriptURL/,
  );

  for (const start of ["/api/projects/home/files/Files/", await linkTo("Files")]) {
    for (const name of ["a.txt", "a.html", "a.svg", "a.pdf"]) {
      const tab = await page.context().newPage();
      const dialogs = [];
      tab.on("dialog", (dialog) => (dialogs.push(dialog.message()), dialog.dismiss()));
      // The file is either downloaded or shown in an opaque origin.
      const isShown = await tab.goto(server.url + start + name).then(Boolean, (error) => {
        assert.match(error.message, /Download is starting|ERR_ABORTED/);
      });
      if (isShown && name !== "a.pdf") assert.equal(await tab.evaluate(() => origin), "null", start + name);
      assert.deepEqual(dialogs, []);
      await tab.close();
    }
  }
});

test("unusual names are shown literally, and survive a rename, a move and an edit", async () => {
  const page = await open("/p/home/Odd");
  const shown = ["a\ufffdtxt.exe", "caf\ufffdE8.txt", "caf\ufffdE9.txt", "two␊lines.txt", "\ufffdFF"];
  const row = (name) => page.getByRole("row").filter({ hasText: name });
  await row(shown[0]).waitFor();
  assert.deepEqual(await page.getByRole("grid").getByRole("link").allTextContents(), [
    shown[4],
    ...shown.slice(0, 4),
  ]);
  const shared = await open(await linkTo("Odd"), null);
  for (const name of [shown[0], shown[3]]) await shared.getByRole("link", { name }).waitFor();

  for (const [name, bytes] of [
    [shown[0], "a%E2%80%AEtxt.exe"],
    [shown[2], "caf%E9.txt"],
    [shown[3], "two%0Alines.txt"],
  ]) {
    await row(name).locator(".num").first().click();
    await page.keyboard.press("F2");
    await page.getByLabel("New name").press("Home");
    await page.keyboard.type("b\n");
    await page.getByText(`Renamed to “b${name}”`).waitFor();
    await row(`b${name}`).locator(".num").first().click();
    await page.keyboard.press("m");
    await page.getByRole("dialog").getByRole("list").getByRole("button", { name: shown[4] }).click();
    await page.getByRole("button", { name: "Move here" }).click();
    await row(name).waitFor({ state: "detached" });
    assert.equal(await read(`Odd/%FF/b${bytes}`), bytes);
  }

  await page.getByRole("grid").getByRole("link", { name: shown[4] }).click();
  await page.getByRole("link", { name: `b${shown[2]}` }).click();
  await page.getByRole("textbox").fill("typed");
  await page.getByText("Saved", { exact: true }).waitFor();
  assert.equal(await read("Odd/%FF/bcaf%E9.txt"), "typed");
  assert.equal(await read("Odd/caf%E8.txt"), "caf%E8.txt");
  assertNoFaults(page);
});

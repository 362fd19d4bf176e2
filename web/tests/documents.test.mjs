// Markdown, code, PDF and office files in the viewer.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, afterEach, before, test } from "node:test";
import { assertAccessible, assertNoFaults, logIn, routeFirst, startBrowser } from "./browser.mjs";
import { pdf } from "./pdf.mjs";
import { startServer } from "./server.mjs";

let server, browser, anna;

const guide = `# Rowing & you

A *short* guide: \`a < b\` &amp; more. <kbd>Tags</kbd> stay text.
See [the code](../main.rs) or [the end](#the-end).

![Our boat](pictures/a%20boat.svg) ![From elsewhere](https://example.org/track.png)

- [x] Oars
- [ ] Water

| day | km |
|---|--:|
| Monday | 12 |

\`\`\`rust
fn main() { println!("<b>"); }
\`\`\`

## The end
`;

before(async () => {
  [server, browser] = await Promise.all([startServer(), startBrowser()]);
  anna = await server.addUser("anna");
  for (const folder of ["Club", "Club/pictures"]) await server.send("MKCOL", `/dav/home/${folder}`);
  await server.put("Club/guide.md", guide);
  const boat = `<svg xmlns="http://www.w3.org/2000/svg" width="120" height="40">
    <path d="M0 0h120l-20 40H20z" fill="#62c9a5"/></svg>`;
  await server.put("Club/pictures/a boat.svg", boat);
  await server.put("main.rs", '// Counts.\nfn main() {\n    println!("{}", 1 + 2);\n}\n');
  await server.put("book.pdf", pdf(Array.from({ length: 30 }, (_, at) => `Chapter ${at + 1}.`)));
  await server.put("damaged.pdf", "not a document");
});
afterEach(() => browser.closePages());
after(() => Promise.all([browser?.close(), server?.stop()]));

async function open(address, options) {
  const page = await browser.open(`${server.url}/p/home${address}`, options);
  await logIn(page, anna);
  return page;
}

test("Markdown shows only images from the drive, and links to its files", async () => {
  const page = await open("/Club?open=guide.md");
  const text = page.getByRole("article");
  await text.getByRole("heading", { name: "Rowing & you" }).waitFor();
  await text.getByText("a < b & more. <kbd>Tags</kbd> stay text.").waitFor();
  await text.getByRole("cell", { name: "Monday" }).waitFor();
  await text.getByText("☑ Oars").waitFor();
  const boat = text.getByRole("img");
  assert.equal(await boat.evaluate((shown) => shown.decode().then(() => shown.naturalWidth)), 120);
  const elsewhere = text.getByRole("link", { name: "From elsewhere" });
  assert.equal(await elsewhere.getAttribute("href"), "https://example.org/track.png");
  assert.equal(await text.locator(".hljs-string").textContent(), '"<b>"');
  await assertAccessible(page);

  await page.getByRole("button", { name: "Edit" }).click();
  await page.getByRole("textbox").press("Control+End");
  await page.keyboard.type("## Thanks");
  await page.getByRole("button", { name: "Edit" }).click();
  await text.getByRole("heading", { name: "Thanks" }).waitFor();

  await text.getByRole("link", { name: "the code" }).click();
  await page.getByRole("dialog", { name: "main.rs" }).locator(".hljs-keyword", { hasText: "fn" }).waitFor();
  await assertAccessible(page);
  assertNoFaults(page);
});

for (const size of ["desktop", "phone"]) {
  test(`a PDF renders page by page on a ${size}`, async () => {
    const page = await open("?open=book.pdf", { size });
    const [first, last] = [1, 30].map((at) => page.getByRole("group", { name: `Page ${at} of 30` }));
    await first.getByText("Chapter 1.").waitFor();
    const corner = (canvas) => [...canvas.getContext("2d").getImageData(9, canvas.height - 9, 1, 1).data];
    const [red, , blue] = await first.locator("canvas").evaluate(corner);
    assert.ok(red < 9 && blue > 246, "the scan is decoded");
    await assertAccessible(page);
    await last.scrollIntoViewIfNeeded();
    await last.getByText("Chapter 30.").waitFor();
    await first.locator("canvas").waitFor({ state: "detached" });
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), page.viewportSize().width);

    await page.keyboard.press("ArrowRight");
    await page.getByRole("dialog", { name: "damaged.pdf" }).getByText("No preview available.").waitFor();
    assertNoFaults(page);
  });

  test(`a PDF has page numbers, zoom and search on a ${size}`, async () => {
    const page = await open("?open=book.pdf", { size });
    const sheet = (at) => page.getByRole("group", { name: `Page ${at} of 30` });
    const number = page.getByRole("textbox", { name: "Page" });
    await number.fill("12");
    await number.press("Enter");
    await sheet(12).getByText("Chapter 12.").waitFor();
    const { width, y } = await sheet(12).boundingBox();
    await page.getByRole("button", { name: "Zoom in" }).click();
    const zoomed = await sheet(12).boundingBox();
    assert.ok(Math.abs(zoomed.width - 1.25 * width) < 1 && Math.abs(zoomed.y - y) < 2);
    assert.equal(await number.inputValue(), "12");

    await page.keyboard.press("Control+f");
    await page.keyboard.type("chapter 3");
    await page.getByText("1 / 2").waitFor();
    await sheet(3).locator("mark.current").waitFor();
    await page.keyboard.press("Enter");
    await sheet(30).locator("mark.current").waitFor();
    await page.waitForFunction((field) => field.value === "30", await number.elementHandle());
    await assertAccessible(page);
    await page.keyboard.type(" (");
    await page.getByText("No matches").waitFor();
    await page.keyboard.press("Escape");
    await page.getByText("No matches").waitFor({ state: "detached" });
    assert.match(page.url(), /open=book/);
    assertNoFaults(page);
  });
}

test("a PDF shows a spinner while it loads, and prints one sheet per page", async () => {
  await server.put("Club/flyer.pdf", pdf(["One", "Two", "Three"]));
  const page = await open("/Club", { hasWorker: false });
  const spinner = page.getByRole("progressbar", { name: "Loading" });
  await routeFirst(page, "**/files/Club/flyer.pdf", (route) =>
    spinner.waitFor().then(() => route.continue()),
  );
  await page.getByRole("link", { name: "flyer.pdf" }).click();
  await page.evaluate(() => void (window.print = () => (window.hasPrinted = true)));
  await page.getByRole("button", { name: "Print" }).click();
  await page.waitForFunction(() => window.hasPrinted);
  const printed = (await page.pdf()).toString("latin1");
  assert.equal(printed.match(/\/Type \/Page\b/g).length, 3);
  assertNoFaults(page);
});

test("office documents show their text and tables, unless they inflate beyond the limit", async () => {
  const rules = ["Club rules", "Grüße <b>to all", "Oars", "8"];
  const trips = ["trips", "Day", "Note", "Out", "Back", "2026-03-14", "", "12.5", "12.5"];
  // LibreOffice wrote these files.
  const expected = {
    "rules.docx": rules,
    "rules.odt": rules,
    "talk.odp": ["page1", "Welcome", "page2", "Goodbye"],
    "talk.pptx": ["1", "Welcome", "2", "Goodbye"],
    "trips.ods": trips,
    "trips.xlsx": trips,
  };
  await server.send("MKCOL", "/dav/home/Office");
  for (const name of ["bomb.odt", ...Object.keys(expected)])
    await server.put(`Office/${name}`, await readFile(new URL(`office/${name}`, import.meta.url)));
  const page = await open("/Office?open=bomb.odt");
  await page.getByText("No preview available.").waitFor();
  for (const [name, texts] of Object.entries(expected)) {
    await page.keyboard.press("ArrowRight");
    const preview = page.getByRole("article", { name });
    await preview.waitFor();
    assert.deepEqual(await preview.locator("p, td").allTextContents(), texts, name);
  }
  await page.getByText("This preview shows only the text").waitFor();
  const paper = await page.getByRole("article").evaluate((shown) => getComputedStyle(shown).backgroundColor);
  assert.equal(paper, "rgb(255, 255, 255)", "documents follow the light theme");
  await assertAccessible(page);
  assertNoFaults(page);
});

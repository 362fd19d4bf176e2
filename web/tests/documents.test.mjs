// Markdown, code, PDF and office files in the viewer.

import { readFile } from "node:fs/promises";
import { expect } from "@playwright/test";
import { expectAccessible, expectNoFaults } from "./assertions.mjs";
import { holdRequests } from "./browser.mjs";
import { test } from "./fixtures.mjs";
import { pdf } from "./pdf.mjs";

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

test.beforeEach(async ({ server }) => {
  for (const folder of ["Club", "Club/pictures"]) await server.send("MKCOL", `/dav/home/${folder}`);
  await server.put("Club/guide.md", guide);
  const boat = `<svg xmlns="http://www.w3.org/2000/svg" width="120" height="40">
    <path d="M0 0h120l-20 40H20z" fill="#62c9a5"/></svg>`;
  await server.put("Club/pictures/a boat.svg", boat);
  await server.put("main.rs", '// Counts.\nfn main() {\n    println!("{}", 1 + 2);\n}\n');
  await server.put("book.pdf", pdf(Array.from({ length: 30 }, (_, at) => `Chapter ${at + 1}.`)));
  await server.put("damaged.pdf", "not a document");
});

test("Markdown shows only images from the drive, and links to its files", async ({ anna, openAs }) => {
  const page = await openAs(anna, "/p/home/Club?open=guide.md");
  const text = page.getByRole("article");
  await expect(text.getByRole("heading", { name: "Rowing & you" })).toBeVisible();
  await expect(text.getByText("a < b & more. <kbd>Tags</kbd> stay text.")).toBeVisible();
  await expect(text.getByRole("cell", { name: "Monday" })).toBeVisible();
  await expect(text.getByText("☑ Oars")).toBeVisible();
  const boat = text.getByRole("img");
  await expect(boat).toHaveJSProperty("naturalWidth", 120);
  const elsewhere = text.getByRole("link", { name: "From elsewhere" });
  await expect(elsewhere).toHaveAttribute("href", "https://example.org/track.png");
  await expect(text.locator(".hljs-string")).toHaveText('"<b>"');
  await expectAccessible(page);

  await page.getByRole("button", { name: "Edit" }).click();
  await page.getByRole("textbox").press("Control+End");
  await page.keyboard.type("## Thanks");
  await page.getByRole("button", { name: "Edit" }).click();
  await expect(text.getByRole("heading", { name: "Thanks" })).toBeVisible();

  await text.getByRole("link", { name: "the code" }).click();
  await expect(
    page.getByRole("dialog", { name: "main.rs" }).locator(".hljs-keyword", { hasText: "fn" }),
  ).toBeVisible();
  await expectAccessible(page);
  expectNoFaults(page);
});

for (const size of ["desktop", "phone"]) {
  test(`a PDF renders page by page on a ${size}`, async ({ anna, openAs }) => {
    const page = await openAs(anna, "/p/home?open=book.pdf", { size });
    const [first, last] = [1, 30].map((at) => page.getByRole("group", { name: `Page ${at} of 30` }));
    await expect(first.getByText("Chapter 1.")).toBeVisible();
    const corner = (canvas) => [...canvas.getContext("2d").getImageData(9, canvas.height - 9, 1, 1).data];
    await expect(async () => {
      const [red, , blue] = await first.locator("canvas").evaluate(corner);
      expect(red).toBeLessThan(9);
      expect(blue).toBeGreaterThan(246);
    }, "the scan is decoded").toPass();
    await expectAccessible(page);
    await last.scrollIntoViewIfNeeded();
    await expect(last.getByText("Chapter 30.")).toBeVisible();
    await expect(first.locator("canvas")).toHaveCount(0);
    await expect
      .poll(() => page.evaluate(() => document.documentElement.scrollWidth))
      .toBe(page.viewportSize().width);

    await page.keyboard.press("ArrowRight");
    await expect(
      page.getByRole("dialog", { name: "damaged.pdf" }).getByText("No preview available."),
    ).toBeVisible();
    expectNoFaults(page);
  });

  test(`a PDF has page numbers, zoom and search on a ${size}`, async ({ anna, openAs }) => {
    const page = await openAs(anna, "/p/home?open=book.pdf", { size });
    const sheet = (at) => page.getByRole("group", { name: `Page ${at} of 30` });
    const number = page.getByRole("textbox", { name: "Page" });
    await number.fill("12");
    await number.press("Enter");
    await expect(sheet(12).getByText("Chapter 12.")).toBeVisible();
    const { width, y } = await sheet(12).boundingBox();
    await page.getByRole("button", { name: "Zoom in" }).click();
    await expect(async () => {
      const zoomed = await sheet(12).boundingBox();
      expect(Math.abs(zoomed.width - 1.25 * width)).toBeLessThan(1);
      expect(Math.abs(zoomed.y - y)).toBeLessThan(2);
    }).toPass();
    await expect(number).toHaveValue("12");

    await page.keyboard.press("Control+f");
    await page.keyboard.type("chapter 3");
    await expect(page.getByText("1 / 2")).toBeVisible();
    await expect(sheet(3).locator("mark.current")).toBeVisible();
    await page.keyboard.press("Enter");
    await expect(sheet(30).locator("mark.current")).toBeVisible();
    await expect(number).toHaveValue("30");
    await expectAccessible(page);
    await page.keyboard.type(" (");
    await expect(page.getByText("No matches")).toBeVisible();
    await page.keyboard.press("Escape");
    await expect(page.getByText("No matches")).toHaveCount(0);
    await expect(page).toHaveURL(/open=book/);
    expectNoFaults(page);
  });
}

test("a PDF shows a spinner while it loads, and prints one sheet per page", async ({
  server,
  anna,
  openAs,
}) => {
  await server.put("Club/flyer.pdf", pdf(["One", "Two", "Three"]));
  const page = await openAs(anna, "/p/home/Club", { hasWorker: false });
  const release = await holdRequests(page, "**/files/Club/flyer.pdf");
  await page.getByRole("link", { name: "flyer.pdf" }).click();
  await expect(page.getByRole("progressbar", { name: "Loading" })).toBeVisible();
  release();

  await page.evaluate(() => void (window.print = () => (window.hasPrinted = true)));
  await page.getByRole("button", { name: "Print" }).click();
  await page.waitForFunction(() => window.hasPrinted);
  const printed = (await page.pdf()).toString("latin1");
  expect(printed.match(/\/Type \/Page\b/g)).toHaveLength(3);
  expectNoFaults(page);
});

test("office documents show their text and tables, unless they inflate beyond the limit", async ({
  server,
  anna,
  openAs,
}) => {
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
  const page = await openAs(anna, "/p/home/Office?open=bomb.odt");
  await expect(page.getByText("No preview available.")).toBeVisible();
  for (const [name, texts] of Object.entries(expected)) {
    await page.keyboard.press("ArrowRight");
    const preview = page.getByRole("article", { name });
    await expect(preview).toBeVisible();
    await expect(preview.locator("p, td"), name).toHaveText(texts);
  }
  await expect(page.getByText("This preview shows only the text")).toBeVisible();
  await expect(page.getByRole("article"), "documents follow the light theme").toHaveCSS(
    "background-color",
    "rgb(255, 255, 255)",
  );
  await expectAccessible(page);
  expectNoFaults(page);
});

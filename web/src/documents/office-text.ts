// Extracts the text and tables of Office Open XML (ECMA-376) and OpenDocument (ISO 26300) files. Selectors
// ignore XML namespaces, so the same code reads both.

import type { PartReader } from "./office-zip";

/** Limits on the sheets or slides, on the paragraphs and table rows in all, and on the columns of a table. */
const MAX_PARTS = 200;
const MAX_LINES = 2000;
const MAX_COLUMNS = 50;
/** Longer texts are cut off, because any number of cells can repeat one. */
const MAX_CELL_LENGTH = 500;
/** Deleted text, comments, notes, field codes, properties, and duplicates for older applications. */
const HIDDEN =
  "del, moveFrom, tracked-changes, annotation, note, notes, instrText, pPr, rPh, posOffset, Fallback";

export type Block = { text: string; isHeading?: boolean } | { rows: string[][] };

export interface OfficeText {
  blocks: Block[];
  /** True if a limit was reached. */
  isPartial: boolean;
}

/** Reads a text document, a spreadsheet or a presentation. */
export async function readOfficeText(read: PartReader): Promise<OfficeText> {
  const blocks: Block[] = [];
  let isPartial = false;
  let lines = 0;

  function fits(count: number, max: number): boolean {
    isPartial ||= count > max;
    return count <= max;
  }

  function addText(text: string | undefined, isHeading?: boolean) {
    if (text?.trim() && fits(++lines, MAX_LINES)) blocks.push({ text, isHeading });
  }

  /** Adds a table without its empty rows. */
  function addTable(table: Element, valueOf: (cell: Element) => string) {
    const rows: string[][] = [];
    for (const row of table.querySelectorAll("tr, row, table-row")) {
      const cells: string[] = [];
      let next = 0;
      for (const cell of row.querySelectorAll(":scope > :is(tc, c, table-cell, covered-table-cell)")) {
        const first = columnOf(cell) ?? next;
        next = first + repetitions(cell, "columns");
        let text = valueOf(cell).trim();
        if (!fits(text.length, MAX_CELL_LENGTH)) text = `${text.slice(0, MAX_CELL_LENGTH)}…`;
        if (!text) continue;
        for (let column = first; column < next && fits(column + 1, MAX_COLUMNS); column++)
          cells[column] = text;
      }
      if (cells.length === 0) continue;
      for (let left = repetitions(row, "rows"); left > 0 && fits(++lines, MAX_LINES); left--)
        rows.push([...cells]);
    }
    if (rows.length > 0) blocks.push({ rows });
  }

  function walk(element: Element) {
    if (element.matches(HIDDEN)) return;
    if (element.matches("spreadsheet > table, presentation > page"))
      addText(attribute(element, "name"), true);
    if (element.matches("p, h")) addText(textOf(element).trimEnd(), element.matches("h"));
    else if (element.matches("tbl, table")) addTable(element, textOf);
    else for (const child of element.children) walk(child);
  }

  /** Calls `add` for each sheet or slide that the part `folder/name` lists, in that order. */
  async function forEachPart(folder: string, name: string, add: (part: Element, title: string) => void) {
    const listed = all(await read(`${folder}/${name}`), "sheet:not([state$=idden]), sldId");
    const links = all(await read(`${folder}/_rels/${name}.rels`), "Relationship");
    for (const [index, item] of listed.entries()) {
      if (!fits(index + 1, MAX_PARTS) || lines > MAX_LINES) return;
      const link = links.find((link) => attribute(link, "Id") === item.getAttribute("r:id"));
      const target = link?.getAttribute("Target") ?? "";
      const part = await read(target.startsWith("/") ? target.slice(1) : `${folder}/${target}`);
      if (part) add(part, attribute(item, "name") ?? `${index + 1}`);
    }
  }

  all((await read("word/document.xml")) ?? (await read("content.xml")), ":scope > body").forEach(walk);
  await forEachPart("ppt", "presentation.xml", (slide, title) => (addText(title, true), walk(slide)));
  const valueOf = await excelValues(read);
  await forEachPart("xl", "workbook.xml", (sheet, title) => (addText(title, true), addTable(sheet, valueOf)));
  return { blocks, isPartial };
}

/** Returns a function that reads a cell. Excel stores texts in a separate part, and dates as numbers. */
async function excelValues(read: PartReader): Promise<(cell: Element) => string> {
  const strings = all(await read("xl/sharedStrings.xml"), "si").map(textOf);
  const styles = await read("xl/styles.xml");
  const formatId = (element: Element) => Number(attribute(element, "numFmtId"));
  // The built-in formats of dates and times, and custom ones apart from their literal text.
  const dateFormats = new Set([14, 15, 16, 17, 18, 19, 20, 21, 22]);
  for (const format of all(styles, "numFmt")) {
    const code = attribute(format, "formatCode")
      ?.slice(0, 255)
      .replace(/".*?"|\[.*?]|\\./g, "");
    if (/[dyh]/i.test(code ?? "")) dateFormats.add(formatId(format));
  }
  const isDate = all(styles, "cellXfs > xf").map((style) => dateFormats.has(formatId(style)));
  const is1904 = all(await read("xl/workbook.xml"), "[date1904='1'], [date1904=true]").length > 0;
  const epoch = Date.parse(is1904 ? "1904-01-01" : "1899-12-30");
  return (cell) => {
    const text = cell.querySelector("v, is")?.textContent ?? "";
    const [type = "n", value] = [attribute(cell, "t"), Number(text)];
    if (type === "s") return strings[value] ?? "";
    if (type !== "n" || !text) return text;
    const date =
      isDate[Number(attribute(cell, "s"))] && new Date(epoch + Math.round(value * 86_400) * 1000).toJSON();
    if (date) return date.slice(value < 1 ? 11 : 0, value % 1 ? 16 : 10).replace("T", " ");
    // Excel shows 15 digits, which hides rounding errors.
    return String(Number(value.toPrecision(15)));
  };
}

function textOf(node: Node): string {
  if (!(node instanceof Element)) return node.textContent ?? "";
  if (node.matches(HIDDEN)) return "";
  if (node.matches("s, tab")) return " ";
  return [...node.childNodes].map(textOf).join("") + (node.matches("p, br, line-break") ? "\n" : "");
}

/** Returns the zero-based column of a cell with a reference such as `AB7`. */
function columnOf(cell: Element): number | undefined {
  const letters = attribute(cell, "r")?.match(/[A-Z]/g);
  return letters?.reduce((column, letter) => (column + 1) * 26 + letter.charCodeAt(0) - 65, -1);
}

function repetitions(element: Element, of: "rows" | "columns"): number {
  return Math.max(1, Number(attribute(element, `number-${of}-repeated`)) || 1);
}

function attribute(element: Element, name: string): string | undefined {
  return [...element.attributes].find(({ localName }) => localName === name)?.value;
}

function all(parent: Element | undefined, selector: string): Element[] {
  return [...(parent?.querySelectorAll(selector) ?? [])];
}

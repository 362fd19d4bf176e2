// Lays out images in justified rows of equal height, with a heading for each day. Short days share a row, and
// entries that have not loaded yet take an estimated height.

import type { Entry } from "../api/types";
import { MAX_HEIGHT } from "../components/virtual-list";
import { dateOf } from "../files/kinds";
import { spanAt, type Span } from "./months";

export interface Box {
  entry: Entry;
  /** The entry's index in the folder. */
  index: number;
  left: number;
  top: number;
  width: number;
}

export interface Heading {
  /** Any timestamp within the day. */
  time: string;
  left: number;
  width: number;
}

/** A row of images with the headings above it or, without boxes, the space for entries that have not loaded. */
export interface Row extends Span {
  top: number;
  height: number;
  boxes: Box[];
  headings: Heading[];
}

export interface Layout {
  rows: Row[];
  height: number;
}

export interface Dimensions {
  /** The width of the gallery. */
  width: number;
  rowHeight: number;
  headingHeight: number;
  gap: number;
  /** The gap between two days in a row. */
  dayGap: number;
}

interface Content {
  sections: Span[];
  entryAt: (index: number) => Entry | undefined;
  ratioOf: (entry: Entry) => number;
}

/** An image before its row is justified. */
interface Cell {
  entry: Entry;
  index: number;
  width: number;
  hasHeading: boolean;
}

/** The width that a date needs, in pixels. */
const MIN_DAY_WIDTH = 108;
/** How far days may exceed a row before they are cropped to fit, in row heights. */
const MAX_OVERFLOW = 0.6;
/** The last row of a day is stretched to the full width only up to this factor. */
const MAX_STRETCH = 1.25;
/** The assumed area of an entry that has not loaded, in squares of the row height. */
const ESTIMATED_AREA = 1.7;

export function computeLayout(content: Content, dimensions: Dimensions): Layout {
  const total = sum(content.sections.map(({ count }) => count));
  const estimate = (ESTIMATED_AREA * dimensions.rowHeight ** 2) / dimensions.width;
  const heightPerEntry = Math.min(estimate, MAX_HEIGHT / total);

  const rows: Row[] = [];
  let top = 0;
  for (const run of content.sections.flatMap((section) => splitIntoRuns(section, content))) {
    if (!content.entryAt(run.first)) {
      const height = Math.ceil(run.count * heightPerEntry);
      rows.push({ ...run, top, height, boxes: [], headings: [] });
      top += height;
      continue;
    }

    const lines = breakIntoRows(groupByDay(run, content, dimensions), dimensions);
    for (const [index, cells] of lines.entries()) {
      const isFull = lines[index + 1]?.[0]!.hasHeading === false;
      const row = justify(cells, top, isFull, dimensions);
      rows.push(row);
      top += row.height;
    }
  }
  return { rows, height: top };
}

/** Splits a section into runs of entries that have either all loaded, or not at all. */
function splitIntoRuns({ first, count }: Span, { entryAt }: Content): Span[] {
  // Without the start of the section, its rows would change once that loads.
  if (!entryAt(first)) return [{ first, count }];

  const runs: Span[] = [];
  for (let index = first; index < first + count; index++) {
    const continues = index > first && !entryAt(index) === !entryAt(index - 1);
    if (continues) runs.at(-1)!.count += 1;
    else runs.push({ first: index, count: 1 });
  }
  return runs;
}

function groupByDay({ first, count }: Span, content: Content, { rowHeight }: Dimensions): Cell[][] {
  const days: Cell[][] = [];
  let lastDate: string | undefined;
  for (let index = first; index < first + count; index++) {
    const entry = content.entryAt(index)!;
    const isFolder = entry.type === "folder";
    const date = isFolder ? "" : new Date(dateOf(entry)).toDateString();
    const isNewDay = date !== lastDate;
    lastDate = date;

    if (isNewDay) days.push([]);
    const width = content.ratioOf(entry) * rowHeight;
    days.at(-1)!.push({ entry, index, width, hasHeading: isNewDay && !isFolder });
  }

  for (const [cell, ...others] of days) {
    if (others.length === 0) cell!.width = Math.max(cell!.width, MIN_DAY_WIDTH);
  }
  return days;
}

function breakIntoRows(days: Cell[][], dimensions: Dimensions): Cell[][] {
  const { width, rowHeight } = dimensions;
  const rows: Cell[][] = [];
  for (const day of days) {
    const last = rows.at(-1);
    const fitsBeside =
      last?.[0]!.hasHeading && widthOf([...last, ...day], dimensions) <= width + MAX_OVERFLOW * rowHeight;
    if (fitsBeside) {
      last.push(...day);
      continue;
    }

    rows.push(day.slice(0, 1));
    for (const cell of day.slice(1)) {
      // An image joins a row if that brings the row closer to the gallery's width.
      const row = rows.at(-1)!;
      if (widthOf(row, dimensions) + cell.width / 2 < width) row.push(cell);
      else rows.push([cell]);
    }
  }
  return rows;
}

/** Positions the images and headings of a row. A full row always spans the gallery's width. */
function justify(cells: Cell[], top: number, isFull: boolean, dimensions: Dimensions): Row {
  const headingHeight = cells[0]!.hasHeading ? dimensions.headingHeight : 0;
  const slack = dimensions.width - widthOf(cells, dimensions);
  const stretch = 1 + slack / sum(cells.map(({ width }) => width));
  const factor = isFull || stretch <= MAX_STRETCH ? stretch : 1;

  const boxes: Box[] = [];
  const headings: Heading[] = [];
  let right = 0;
  for (const cell of cells) {
    const { entry, index } = cell;
    const left = boxes.length === 0 ? 0 : right + gapBefore(cell, dimensions);
    right = left + cell.width * factor;
    boxes.push({ entry, index, left, top: top + headingHeight, width: right - left });

    if (cell.hasHeading) headings.push({ time: dateOf(entry), left, width: 0 });
    const heading = headings.at(-1);
    if (heading) heading.width = right - heading.left;
  }

  const height = headingHeight + dimensions.rowHeight + dimensions.gap;
  return { first: cells[0]!.index, count: cells.length, top, height, boxes, headings };
}

function widthOf(cells: Cell[], dimensions: Dimensions): number {
  return sum(cells.map((cell, index) => cell.width + (index === 0 ? 0 : gapBefore(cell, dimensions))));
}

const gapBefore = (cell: Cell, { gap, dayGap }: Dimensions) => (cell.hasHeading ? dayGap : gap);

const sum = (values: number[]) => values.reduce((total, value) => total + value, 0);

/** Returns the top of an entry's row, which is an estimate until the entry has loaded. */
export function topOf({ rows }: Layout, index: number): number {
  const row = spanAt(rows, index);
  if (!row) return 0;
  if (row.boxes.length > 0) return row.top;
  return row.top + ((index - row.first) / row.count) * row.height;
}

/** Returns the first entry of the row at a distance from the top. This is the inverse of `topOf`. */
export function indexAt({ rows }: Layout, top: number): number {
  const row = rows.findLast((candidate) => candidate.top <= top);
  if (!row) return 0;
  if (row.boxes.length > 0) return row.first;
  return row.first + Math.floor(((top - row.top) / row.height) * row.count);
}

/** Returns the index of the image that is most nearly above or below an entry, if both have loaded. */
export function verticalNeighbor({ rows }: Layout, index: number, direction: 1 | -1): number | undefined {
  const row = spanAt(rows, index);
  const from = row?.boxes[index - row.first];
  if (!from) return undefined;

  const distance = (box: Box) => Math.abs(box.left + box.width / 2 - (from.left + from.width / 2));
  const candidates = rows[rows.indexOf(row) + direction]?.boxes ?? [];
  return candidates.toSorted((a, b) => distance(a) - distance(b))[0]?.index;
}

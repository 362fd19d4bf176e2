import { expect, test } from "vitest";
import type { Entry } from "../api/types";
import { computeLayout, indexAt, topOf } from "./layout";
import { locateMonths, splitIntoSections } from "./months";

const DESKTOP = { width: 940, rowHeight: 148, headingHeight: 40, gap: 4, dayGap: 16 };
const PHONE = { width: 386, rowHeight: 124, headingHeight: 36, gap: 2, dayGap: 6 };

/** Lays out days with the given numbers of photos, followed by `unloaded` more photos. */
function layOut(days: number[], dimensions = DESKTOP, unloaded = 0) {
  const entries: Entry[] = days.flatMap((count, age) =>
    Array(count).fill({ type: "file", modified_at: new Date(2020, 6, 28 - age, 12).toISOString() }),
  );
  const total = entries.length + unloaded;
  const sections = splitIntoSections([{ first: 0, count: total }], total);
  return computeLayout({ sections, entryAt: (index) => entries[index], ratioOf: () => 3 / 2 }, dimensions);
}

test("short days share a row", () => {
  const daysPerRow = (dimensions: typeof PHONE) =>
    layOut([1, 1, 1, 1, 1, 1], dimensions).rows.map((row) => row.headings.length);
  expect(daysPerRow(DESKTOP)).toEqual([4, 2]);
  expect(daysPerRow(PHONE)).toEqual([2, 2, 2]);
});

test("a long day has rows of its own, which span the gallery", () => {
  const { rows } = layOut([1, 9, 1]);
  expect(rows.map((row) => row.count)).toEqual([1, 4, 4, 1, 1]);
  expect(rows.map((row) => row.headings.length)).toEqual([1, 1, 0, 0, 1]);

  const { left, width } = rows[1]!.boxes.at(-1)!;
  expect(left + width).toBeCloseTo(DESKTOP.width);
});

test("a million photos fit the height that browsers allow, and each has a position", () => {
  const layout = layOut([4], PHONE, 1_000_000);
  expect(layout.height).toBeLessThan(8_100_000);
  for (const index of [0, 2, 4, 500_000, 1_000_003])
    expect(indexAt(layout, topOf(layout, index) + 1)).toBe(index);
});

test("small months share a section, large months are split, and folders come first", () => {
  const months = [5, 300, 20, 40].map((count) => ({ month: "", count }));
  const sections = splitIntoSections(locateMonths(months, 367), 367);
  expect(sections.map(({ first, count }) => `${first}+${count}`)).toEqual([
    "0+2",
    "2+5",
    "7+100",
    "107+200",
    "307+60",
  ]);
});

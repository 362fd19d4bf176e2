// Divides a list by its counts per month, which are known before its entries have loaded.

import type { MonthCount } from "../api/types";

/** Consecutive entries of a list. */
export interface Span {
  first: number;
  count: number;
}

export interface MonthSpan extends Span {
  /** Such as `2019-07`. */
  month: string;
}

/** Smaller months share a section, so that their days can share rows. */
const MIN_SECTION_ENTRIES = 50;
/** Large months are split into sections of this size, so that those around the viewport fit in one request. */
const SPLIT_SECTION_ENTRIES = 200;

/** Returns where each month is in a list of `total` entries. Folders precede the first month. */
export function locateMonths(months: MonthCount[], total: number): MonthSpan[] {
  const spans: MonthSpan[] = [];
  let first = total;
  for (const { month, count } of months.toReversed()) {
    first -= count;
    spans.push({ month, first, count });
  }
  return spans.toReversed();
}

/** Splits a list into sections that are laid out separately, so that loading one never rearranges another. */
export function splitIntoSections(months: Span[], total: number): Span[] {
  const folders = { first: 0, count: months[0]?.first ?? total };

  // Start with the oldest month, so that new photos do not move the boundaries between older ones.
  const merged: Span[] = [];
  for (const { first, count } of months.toReversed()) {
    const older = merged.at(-1);
    if (older && older.count < MIN_SECTION_ENTRIES) {
      older.first = first;
      older.count += count;
    } else {
      merged.push({ first, count });
    }
  }
  return [folders, ...merged.toReversed()].flatMap(splitFromEnd);
}

function splitFromEnd({ first, count }: Span): Span[] {
  const parts: Span[] = [];
  while (count >= SPLIT_SECTION_ENTRIES + MIN_SECTION_ENTRIES) {
    count -= SPLIT_SECTION_ENTRIES;
    parts.push({ first: first + count, count: SPLIT_SECTION_ENTRIES });
  }
  if (count > 0) parts.push({ first, count });
  return parts.toReversed();
}

/** Returns the span that contains an index, or else the nearest one. */
export function spanAt<S extends Span>(spans: S[], index: number): S | undefined {
  return spans.findLast((span) => span.first <= index) ?? spans[0];
}

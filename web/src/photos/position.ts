// The gallery's scroll position. It is kept relative to an entry, because heights change as entries load, and
// indexes change as files arrive.

import { createEffect, createMemo, createSignal, on, type Accessor } from "solid-js";
import type { Entry } from "../api/types";
import type { Folder } from "../files/folder";
import { dateOf } from "../files/kinds";
import { indexAt, topOf, type Layout } from "./layout";
import type { MonthSpan } from "./months";

interface Anchor {
  index: number;
  /** Known once the entry has loaded. */
  entry?: Entry;
  /** Where the entry's month was. */
  month?: MonthSpan;
  /** How far the viewport starts below the top of the entry's row, in pixels. */
  offset: number;
}

export function createPosition(
  folder: Folder,
  months: Accessor<MonthSpan[]>,
  layout: Accessor<Layout>,
  viewportHeight: Accessor<number>,
) {
  const [anchor, setAnchor] = createSignal<Anchor>({ index: 0, offset: 0 });
  const index = createMemo(() => locate(anchor(), folder, months()));
  const top = createMemo(() => {
    const wanted = topOf(layout(), index()) + anchor().offset;
    return Math.round(Math.max(0, Math.min(wanted, layout().height - viewportHeight())));
  });

  function jumpTo(target: number, offset = 0) {
    // At the very top, follow no entry, so that new photos come into view.
    if (target === 0 && offset <= 0) {
      setAnchor({ index: 0, offset });
      return;
    }
    const month = months().findLast(({ first }) => first <= target);
    setAnchor({ index: target, entry: folder.row(target), month, offset });
  }

  function scrollTo(pixels: number) {
    // Prefer a photo that the user can see to an estimate.
    const loaded = layout().rows.find((row) => row.boxes.length > 0 && row.top + row.height > pixels);
    const isVisible = loaded && loaded.top < pixels + viewportHeight();
    const target = isVisible ? loaded.first : indexAt(layout(), pixels);
    jumpTo(target, pixels - topOf(layout(), target));
  }

  createEffect(on(folder.pages, () => jumpTo(index(), anchor().offset)));

  return {
    /** An entry at the top of the viewport. */
    index,
    /** The top of the viewport, in pixels. */
    top,
    jumpTo,
    scrollTo,
  };
}

/** Returns the index that an anchor has now. If its entry is not there, the anchor moves with its month. */
function locate({ index, entry, month }: Anchor, folder: Folder, months: MonthSpan[]): number {
  const now = months.find((span) => span.month === month?.month);
  const shift = month && now ? now.first + now.count - (month.first + month.count) : 0;
  const expected = Math.max(0, Math.min(index + shift, (folder.total() ?? 0) - 1));
  // Hard links share an ID, so search only if the entry has moved.
  if (!entry || folder.row(expected)?.id === entry.id) return expected;

  // A file with a new date has left this part of the gallery.
  const found = folder.indexOf(entry.id);
  return found !== undefined && dateOf(folder.row(found)!) === dateOf(entry) ? found : expected;
}

// Lays out images in justified rows of equal height, with a heading for each day.

import type { Entry } from "../api/types";
import { dateOf } from "../files/kinds";

export interface Box {
  /** The entry's index in the folder. */
  index: number;
  left: number;
  top: number;
  width: number;
}

export interface Day {
  /** Any timestamp within the day. */
  time: string;
  top: number;
}

export interface Layout {
  boxes: Box[];
  days: Day[];
  height: number;
}

interface Dimensions {
  /** The width of the gallery. */
  width: number;
  rowHeight: number;
  headingHeight: number;
  gap: number;
}

export function computeLayout(
  entries: Entry[],
  ratioOf: (entry: Entry) => number,
  dimensions: Dimensions,
): Layout {
  const { width, rowHeight, headingHeight, gap } = dimensions;
  const boxes: Box[] = [];
  const days: Day[] = [];
  let top = 0;
  /** The index in `boxes` where the current row starts, and the row's width so far. */
  let rowStart = 0;
  let rowWidth = 0;

  /** Finishes a row. A full row is scaled to the gallery's width. */
  function endRow(isFull: boolean) {
    if (rowStart === boxes.length) return;
    const gaps = gap * (boxes.length - rowStart - 1);
    const factor = isFull || rowWidth > width ? (width - gaps) / (rowWidth - gaps) : 1;
    let left = 0;
    for (const box of boxes.slice(rowStart)) {
      box.width *= factor;
      box.left = left;
      left += box.width + gap;
    }
    top += rowHeight + gap;
    rowStart = boxes.length;
    rowWidth = 0;
  }

  let day = "";
  entries.forEach((entry, index) => {
    // Folders come first, and have no heading.
    const entryDay = entry.type === "folder" ? day : new Date(dateOf(entry)).toDateString();
    if (entryDay !== day) {
      endRow(false);
      day = entryDay;
      days.push({ time: dateOf(entry), top });
      top += headingHeight;
    }
    const boxWidth = ratioOf(entry) * rowHeight;
    // Start a new row if the current one is closer to the target width without this image.
    if (rowWidth > 0 && rowWidth + gap + boxWidth - width > width - rowWidth) endRow(true);
    rowWidth += boxWidth + (rowStart === boxes.length ? 0 : gap);
    boxes.push({ index, left: 0, top, width: boxWidth });
    if (rowWidth >= width) endRow(true);
  });
  endRow(false);
  return { boxes, days, height: top };
}

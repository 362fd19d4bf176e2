// Places pictures in rows of equal height, with a heading for each day.

import type { Entry } from "../api/types";

export interface Box {
  /** The place in the folder. */
  index: number;
  left: number;
  top: number;
  width: number;
}

export interface Day {
  /** A moment of the day. */
  time: string;
  top: number;
}

export interface Layout {
  boxes: Box[];
  days: Day[];
  height: number;
}

interface Measures {
  /** The width of the wall. */
  width: number;
  /** The height of a row. */
  row: number;
  heading: number;
  gap: number;
}

export function layOut(entries: Entry[], ratioOf: (entry: Entry) => number, measures: Measures): Layout {
  const { width, row, heading, gap } = measures;
  const boxes: Box[] = [];
  const days: Day[] = [];
  let top = 0;
  /** Where the open row begins in `boxes`, and how wide it is. */
  let first = 0;
  let wide = 0;

  /** Ends a row. A whole one gets the width of the wall. */
  function endRow(isWhole: boolean) {
    if (first === boxes.length) return;
    const gaps = gap * (boxes.length - first - 1);
    const factor = isWhole || wide > width ? (width - gaps) / (wide - gaps) : 1;
    let left = 0;
    for (const box of boxes.slice(first)) {
      box.width *= factor;
      box.left = left;
      left += box.width + gap;
    }
    top += row + gap;
    first = boxes.length;
    wide = 0;
  }

  let day = "";
  entries.forEach((entry, index) => {
    const own = new Date(entry.modified_at).toDateString();
    if (own !== day) {
      endRow(false);
      day = own;
      days.push({ time: entry.modified_at, top });
      top += heading;
    }
    const needed = ratioOf(entry) * row;
    // It begins a new row if that row is nearer to the width without it.
    if (wide > 0 && wide + gap + needed - width > width - wide) endRow(true);
    wide += needed + (first === boxes.length ? 0 : gap);
    boxes.push({ index, left: 0, top, width: needed });
    if (wide >= width) endRow(true);
  });
  endRow(false);
  return { boxes, days, height: top };
}

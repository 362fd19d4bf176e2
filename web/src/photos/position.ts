// The gallery's scroll position. It is kept relative to an entry, because heights change as entries load, and
// indexes change as files arrive.

import { createEffect, createMemo, createSignal, on, type Accessor } from "solid-js";
import type { Folder } from "../files/folder";
import { indexAt, topOf, type Layout } from "./layout";

interface Anchor {
  index: number;
  /** Known once the entry has loaded. */
  id?: string;
  /** How far the viewport starts below the top of the entry's row, in pixels. */
  offset: number;
}

export function createPosition(folder: Folder, layout: Accessor<Layout>, viewportHeight: Accessor<number>) {
  const [anchor, setAnchor] = createSignal<Anchor>({ index: 0, offset: 0 });
  const index = createMemo(() => {
    const { id, index: lastIndex } = anchor();
    const found = id === undefined ? undefined : folder.indexOf(id);
    return found ?? Math.min(lastIndex, (folder.total() || 1) - 1);
  });
  const top = createMemo(() => {
    const wanted = topOf(layout(), index()) + anchor().offset;
    return Math.round(Math.max(0, Math.min(wanted, layout().height - viewportHeight())));
  });

  function jumpTo(target: number, offset = 0) {
    // At the very top, follow no entry, so that new photos come into view.
    const isAtTop = target === 0 && offset <= 0;
    setAnchor({ index: target, id: isAtTop ? undefined : folder.row(target)?.id, offset });
  }

  function scrollTo(pixels: number) {
    const target = indexAt(layout(), pixels);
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

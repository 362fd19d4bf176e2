// Renders only the visible part of a very long list. All rows have the same height, so their positions are
// known without measuring.

import { For, createEffect, createMemo, createSignal, onCleanup, onMount, type JSX } from "solid-js";

/**
 * Browsers cap a page's height at about 16 million pixels, and lower on high-DPI screens. Longer lists scroll
 * faster instead.
 */
export const MAX_HEIGHT = 8_000_000;
/** Extra rows rendered outside the viewport, so that no gaps appear while scrolling. */
const OVERSCAN_ROWS = 6;

export interface ListHandle {
  /** Scrolls as little as necessary to make a row visible. */
  scrollToIndex(index: number): void;
  /** Returns the number of rows that fit in the viewport. */
  pageSize(): number;
  /** Returns the index of the first visible row. */
  firstVisible(): number;
  /** Scrolls by a number of rows, to compensate for rows inserted above the viewport. */
  scrollByRows(rows: number): void;
}

interface VirtualListProps {
  total: number;
  /** In pixels. */
  rowHeight: number;
  children: (index: number) => JSX.Element;
  /** Called with the range of rendered rows. */
  onRangeChange: (first: number, last: number) => void;
  ref: (handle: ListHandle) => void;
}

/** The parent must be a positioned scroll container. Anything above the list in it must be sticky. */
export function VirtualList(props: VirtualListProps) {
  let container!: HTMLDivElement;
  const [scrollTop, setScrollTop] = createSignal(0);
  const [viewportHeight, setViewportHeight] = createSignal(0);
  const [overscan, setOverscan] = createSignal(0);
  const scroller = () => container.parentElement!;
  const fullHeight = () => props.total * props.rowHeight;
  const renderedHeight = () => Math.min(fullHeight(), MAX_HEIGHT);
  /** The number of list pixels per scrolled pixel. */
  const scale = () =>
    fullHeight() > renderedHeight()
      ? (fullHeight() - viewportHeight()) / (renderedHeight() - viewportHeight())
      : 1;
  /** The top of the viewport, measured in the full list. */
  const virtualTop = () => scrollTop() * scale();
  const first = createMemo(() => Math.max(0, Math.floor(virtualTop() / props.rowHeight) - overscan()));
  const last = createMemo(
    () =>
      Math.min(props.total, Math.ceil((virtualTop() + viewportHeight()) / props.rowHeight) + overscan()) - 1,
  );
  const indexes = createMemo(() => Array.from({ length: last() - first() + 1 }, (_, i) => first() + i));
  /** Converts a position in the full list to one on the page. Always 0 for lists below `MAX_HEIGHT`. */
  const offset = createMemo(() => scrollTop() - virtualTop());

  const measure = () => {
    setScrollTop(Math.max(0, scroller().scrollTop));
    setViewportHeight(scroller().clientHeight - container.offsetTop);
  };
  onMount(() => {
    const list = scroller();
    measure();
    // Paint the visible rows before adding the overscan.
    requestAnimationFrame(() => setTimeout(() => setOverscan(OVERSCAN_ROWS)));
    const observer = new ResizeObserver(measure);
    observer.observe(list);
    list.addEventListener("scroll", measure, { passive: true });
    onCleanup(() => observer.disconnect());
    const pageSize = () => Math.max(1, Math.floor(viewportHeight() / props.rowHeight) - 1);
    props.ref({
      scrollToIndex,
      pageSize,
      firstVisible: () => Math.ceil(virtualTop() / props.rowHeight),
      scrollByRows,
    });
  });
  createEffect(() => last() >= 0 && props.onRangeChange(first(), last()));

  function scrollToIndex(index: number) {
    const start = index * props.rowHeight;
    const end = start + props.rowHeight - viewportHeight();
    if (start < virtualTop()) scrollTo(Math.floor(start / scale()));
    else if (end > virtualTop()) scrollTo(Math.ceil(end / scale()));
  }

  function scrollByRows(rows: number) {
    scrollTo((virtualTop() + rows * props.rowHeight) / scale());
  }

  function scrollTo(pixels: number) {
    scroller().scrollTop = pixels;
    measure();
  }

  return (
    <div ref={container} class="rows" role="presentation" style={{ height: `${renderedHeight()}px` }}>
      <For each={indexes()}>
        {(index) => (
          <div
            class="virtual-row"
            role="presentation"
            style={{ transform: `translateY(${index * props.rowHeight + offset()}px)` }}
          >
            {props.children(index)}
          </div>
        )}
      </For>
    </div>
  );
}

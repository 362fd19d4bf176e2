// Shows the visible part of a very long list. All rows have one height, so the place of each is known without
// measuring it.

import { For, createEffect, createMemo, createSignal, onCleanup, onMount, type JSX } from "solid-js";

/** Browsers end a page at some 16 million pixels, on sharp screens earlier. A longer list scrolls faster. */
const heightMax = 8_000_000;
/** Rows beyond the edges, so that none is missing while the browser scrolls. */
const spareMax = 6;

export interface RowsView {
  /** Scrolls as little as necessary to show a row. */
  show(index: number): void;
  /** The number of rows that fit. */
  fitting(): number;
  /** The first row that is visible. */
  first(): number;
  /** Moves the view by a number of rows, after as many were added above it. */
  shift(rows: number): void;
}

interface RowsProps {
  total: number;
  /** The height of a row in pixels. */
  height: number;
  children: (index: number) => JSX.Element;
  /** Learns which rows are visible. */
  onLook: (first: number, last: number) => void;
  ref: (view: RowsView) => void;
}

/** To be placed in a positioned element that scrolls. What is above it there has to be sticky. */
export function Rows(props: RowsProps) {
  let box!: HTMLDivElement;
  const [top, setTop] = createSignal(0);
  const [room, setRoom] = createSignal(0);
  const [spare, setSpare] = createSignal(0);
  const scroller = () => box.parentElement!;
  const whole = () => props.total * props.height;
  const shown = () => Math.min(whole(), heightMax);
  /** How many pixels of the list one pixel of the scroll bar stands for. */
  const scale = () => (whole() > shown() ? (whole() - room()) / (shown() - room()) : 1);
  /** Where the visible part begins in the whole list. */
  const from = () => top() * scale();
  const first = createMemo(() => Math.max(0, Math.floor(from() / props.height) - spare()));
  const last = createMemo(
    () => Math.min(props.total, Math.ceil((from() + room()) / props.height) + spare()) - 1,
  );
  const indexes = createMemo(() => Array.from({ length: last() - first() + 1 }, (_, at) => first() + at));
  /** Moves rows from their place in the whole list to that in the page. Always 0 for lists that fit. */
  const offset = createMemo(() => top() - from());

  const measure = () => {
    setTop(Math.max(0, scroller().scrollTop));
    setRoom(scroller().clientHeight - box.offsetTop);
  };
  onMount(() => {
    const list = scroller();
    measure();
    // The visible rows are painted first.
    requestAnimationFrame(() => setTimeout(() => setSpare(spareMax)));
    const observer = new ResizeObserver(measure);
    observer.observe(list);
    list.addEventListener("scroll", measure, { passive: true });
    onCleanup(() => observer.disconnect());
    const fitting = () => Math.max(1, Math.floor(room() / props.height) - 1);
    props.ref({ show, fitting, first: () => Math.ceil(from() / props.height), shift });
  });
  createEffect(() => last() >= 0 && props.onLook(first(), last()));

  function show(index: number) {
    const start = index * props.height;
    const end = start + props.height - room();
    if (start < from()) scrollTo(Math.floor(start / scale()));
    else if (end > from()) scrollTo(Math.ceil(end / scale()));
  }

  function shift(rows: number) {
    scrollTo((from() + rows * props.height) / scale());
  }

  function scrollTo(pixels: number) {
    scroller().scrollTop = pixels;
    measure();
  }

  return (
    <div ref={box} class="rows" role="presentation" style={{ height: `${shown()}px` }}>
      <For each={indexes()}>
        {(index) => (
          <div
            class="place"
            role="presentation"
            style={{ transform: `translateY(${index * props.height + offset()}px)` }}
          >
            {props.children(index)}
          </div>
        )}
      </For>
    </div>
  );
}

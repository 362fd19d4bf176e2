// The months and years along the gallery's right edge, which act as a labeled scroll bar. It supports only
// pointers, because the keyboard moves through the gallery itself.

import { For, createMemo } from "solid-js";
import { coreTexts } from "../i18n";
import type { Day } from "./layout";

/** The minimum distance between two labels, in pixels. */
const MIN_LABEL_GAP = 30;

interface DateScrubberProps {
  days: Day[];
  /** The height of the whole gallery. */
  height: number;
  top: number;
  viewportHeight: number;
  onScroll: (top: number) => void;
}

export function DateScrubber(props: DateScrubberProps) {
  let bar!: HTMLDivElement;
  const toOffset = (top: number) => (top / props.height) * props.viewportHeight;
  const current = createMemo(() => props.days.findLast((day) => day.top <= props.top + 1) ?? props.days[0]);
  const ticks = createMemo(() => {
    const found: { text: string; offset: number }[] = [];
    const currentOffset = toOffset(props.top);
    for (const day of props.days) {
      const offset = toOffset(day.top);
      const text = label(day.time);
      const hasSpace =
        offset - (found.at(-1)?.offset ?? -MIN_LABEL_GAP) >= MIN_LABEL_GAP &&
        Math.abs(offset - currentOffset) >= MIN_LABEL_GAP;
      if (hasSpace && found.at(-1)?.text !== text && offset < props.viewportHeight - 16)
        found.push({ text, offset });
    }
    return found;
  });

  function onPointer(event: PointerEvent) {
    if (event.type === "pointerdown") bar.setPointerCapture(event.pointerId);
    if (!bar.hasPointerCapture(event.pointerId)) return;
    const fraction = (event.clientY - bar.getBoundingClientRect().top) / props.viewportHeight;
    props.onScroll(fraction * (props.height - props.viewportHeight));
  }

  return (
    <div
      ref={bar}
      class="date-scrubber"
      aria-hidden="true"
      onPointerDown={onPointer}
      onPointerMove={onPointer}
    >
      <For each={ticks()}>
        {(tick) => <span style={{ transform: `translateY(${tick.offset}px)` }}>{tick.text}</span>}
      </For>
      <span class="current" style={{ transform: `translateY(${toOffset(props.top)}px)` }}>
        {current() && dayLabel(current()!.time)}
      </span>
    </div>
  );
}

const locale = () => coreTexts().photos.gallery.dateLocale;

/** Returns the month for dates in this year, and the year for other dates. */
function label(time: string): string {
  const at = new Date(time);
  if (at.getFullYear() !== new Date().getFullYear()) return String(at.getFullYear());
  return at.toLocaleDateString(locale(), { month: "short" });
}

function dayLabel(time: string): string {
  return new Date(time).toLocaleDateString(locale(), { day: "numeric", month: "short" });
}

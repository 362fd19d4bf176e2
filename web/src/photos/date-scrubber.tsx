// The months and years of a wall at its right edge. They can be dragged, like a scroll bar that says where it
// leads. Keys move through the wall itself, so this is for pointers only.

import { For, createMemo } from "solid-js";
import { language } from "../words";
import type { Day } from "./layout";

/** The least distance between two labels, in pixels. */
const apart = 30;

interface YearsProps {
  days: Day[];
  /** The height of the whole wall. */
  height: number;
  top: number;
  /** The height of what is visible. */
  room: number;
  onMove: (top: number) => void;
}

export function Years(props: YearsProps) {
  let bar!: HTMLDivElement;
  const place = (top: number) => (top / props.height) * props.room;
  const current = createMemo(() => props.days.findLast((day) => day.top <= props.top + 1) ?? props.days[0]);
  const marks = createMemo(() => {
    const found: { text: string; at: number }[] = [];
    const here = place(props.top);
    for (const day of props.days) {
      const at = place(day.top);
      const text = label(day.time);
      const isFree = at - (found.at(-1)?.at ?? -apart) >= apart && Math.abs(at - here) >= apart;
      if (isFree && found.at(-1)?.text !== text && at < props.room - 16) found.push({ text, at });
    }
    return found;
  });

  function onPointer(event: PointerEvent) {
    if (event.type === "pointerdown") bar.setPointerCapture(event.pointerId);
    if (!bar.hasPointerCapture(event.pointerId)) return;
    const share = (event.clientY - bar.getBoundingClientRect().top) / props.room;
    props.onMove(share * (props.height - props.room));
  }

  return (
    <div ref={bar} class="years" aria-hidden="true" onPointerDown={onPointer} onPointerMove={onPointer}>
      <For each={marks()}>
        {(mark) => <span style={{ transform: `translateY(${mark.at}px)` }}>{mark.text}</span>}
      </For>
      <span class="here" style={{ transform: `translateY(${place(props.top)}px)` }}>
        {current() && dayLabel(current()!.time)}
      </span>
    </div>
  );
}

const locale = () => (language() === "en" ? "en-GB" : language());

/** Returns the month in this year, and the year for earlier ones. */
function label(time: string): string {
  const at = new Date(time);
  if (at.getFullYear() !== new Date().getFullYear()) return String(at.getFullYear());
  return at.toLocaleDateString(locale(), { month: "short" });
}

function dayLabel(time: string): string {
  return new Date(time).toLocaleDateString(locale(), { day: "numeric", month: "short" });
}

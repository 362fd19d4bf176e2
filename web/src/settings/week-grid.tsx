// A grid of the hours in a week. Drag to select hours, or move with the arrow keys and toggle with Space.

import { For, createSignal } from "solid-js";
import { weekdayName, WEEKDAYS } from "../devices/weekdays";
import "./settings.css";
import { UNLIMITED } from "./week";

interface WeekGridProps {
  label: string;
  /** The speed index of each hour. */
  hours: number[];
  /**
   * The speed to assign to selected hours. Selecting hours that already have this speed clears their limit.
   */
  speed: number;
  /** Returns the label of a speed. */
  nameOf: (speed: number) => string;
  /** Called with the new hours when the user finishes a change. */
  onChange: (hours: number[]) => void;
}

const HOURS_OF_DAY = Array.from({ length: 24 }, (_, hour) => hour);
const ARROW_STEPS: Record<string, number> = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -24, ArrowDown: 24 };

export function WeekGrid(props: WeekGridProps) {
  /** The pending hours during a drag. */
  const [draft, setDraft] = createSignal<number[]>();
  const [cursor, setCursor] = createSignal(0);
  const hours = () => draft() ?? props.hours;
  let dragStart = 0;

  /** Returns the hours with the rectangle between two corners toggled. */
  function paint(first: number, last: number): number[] {
    const speed = props.hours[first] === props.speed ? UNLIMITED : props.speed;
    return props.hours.map((old, hour) => (isInside(hour, first, last) ? speed : old));
  }

  function hourAt(event: PointerEvent): number | undefined {
    const cell = document.elementFromPoint(event.clientX, event.clientY)?.closest<HTMLElement>("[data-hour]");
    return cell ? Number(cell.dataset.hour) : undefined;
  }

  function startDrag(event: PointerEvent) {
    const hour = hourAt(event);
    if (hour === undefined) return;
    (event.currentTarget as Element).setPointerCapture(event.pointerId);
    dragStart = hour;
    setDraft(paint(dragStart, hour));
  }

  function continueDrag(event: PointerEvent) {
    const hour = draft() && hourAt(event);
    if (hour !== undefined) setDraft(paint(dragStart, hour));
  }

  function endDrag() {
    const painted = draft();
    setDraft(undefined);
    if (painted) props.onChange(painted);
  }

  function onKeyDown(event: KeyboardEvent) {
    const step = ARROW_STEPS[event.key];
    if (step !== undefined) setCursor((cursor() + step + 168) % 168);
    else if (event.key === " ") props.onChange(paint(cursor(), cursor()));
    else return;
    event.preventDefault();
  }

  return (
    <div
      class="week"
      role="grid"
      aria-label={props.label}
      aria-multiselectable="true"
      aria-activedescendant={`hour-${cursor()}`}
      tabindex="0"
      onPointerDown={startDrag}
      onPointerMove={continueDrag}
      onPointerUp={endDrag}
      onPointerCancel={() => setDraft(undefined)}
      onKeyDown={onKeyDown}
    >
      <span aria-hidden="true" />
      <For each={[0, 6, 12, 18]}>
        {(hour) => (
          <span class="hour" aria-hidden="true">
            {hour}:00
          </span>
        )}
      </For>
      <For each={WEEKDAYS}>
        {(day, row) => (
          <div role="row">
            <span role="rowheader">{weekdayName(day, "short")}</span>
            <For each={HOURS_OF_DAY}>
              {(hour) => {
                const index = row() * 24 + hour;
                const speed = () => hours()[index]!;
                const name = () => (speed() === UNLIMITED ? "" : `, ${props.nameOf(speed())}`);
                return (
                  <span
                    id={`hour-${index}`}
                    role="gridcell"
                    aria-label={`${weekdayName(day)}, ${hour}:00${name()}`}
                    aria-selected={speed() !== UNLIMITED}
                    classList={{ cursor: cursor() === index }}
                    data-hour={index}
                    data-shade={speed() % 3}
                  >
                    {speed() > 0 && speed() + 1}
                  </span>
                );
              }}
            </For>
          </div>
        )}
      </For>
    </div>
  );
}

/** Returns true if an hour is within the rectangle spanned by two others. */
function isInside(hour: number, corner: number, opposite: number): boolean {
  const between = (value: number, a: number, b: number) => value >= Math.min(a, b) && value <= Math.max(a, b);
  const day = (hour: number) => Math.floor(hour / 24);
  return between(hour % 24, corner % 24, opposite % 24) && between(day(hour), day(corner), day(opposite));
}

// The hours of a week, to drag over. With keys: arrows move, and Space changes an hour.

import { For, createSignal } from "solid-js";
import { weekday, weekdays } from "../devices/weekdays";
import "./settings.css";
import { free } from "./week";

interface WeekGridProps {
  label: string;
  /** The number of the speed of each hour. */
  hours: number[];
  /** The speed that chosen hours get. Those that have it already lose it. */
  speed: number;
  /** Returns the name of a speed. */
  nameOf: (speed: number) => string;
  /** Gets the hours once the user has finished a change. */
  onChange: (hours: number[]) => void;
}

const hoursOfDay = Array.from({ length: 24 }, (_, hour) => hour);
const steps: Record<string, number> = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -24, ArrowDown: 24 };

export function WeekGrid(props: WeekGridProps) {
  /** The hours while the user drags over them. */
  const [draft, setDraft] = createSignal<number[]>();
  const [at, setAt] = createSignal(0);
  const hours = () => draft() ?? props.hours;
  let from = 0;

  /** Returns the hours after a choice of all between two corners. */
  function changed(first: number, last: number): number[] {
    const speed = props.hours[first] === props.speed ? free : props.speed;
    return props.hours.map((old, hour) => (isInside(hour, first, last) ? speed : old));
  }

  function hourAt(event: PointerEvent): number | undefined {
    const cell = document.elementFromPoint(event.clientX, event.clientY)?.closest<HTMLElement>("[data-hour]");
    return cell ? Number(cell.dataset.hour) : undefined;
  }

  function begin(event: PointerEvent) {
    const hour = hourAt(event);
    if (hour === undefined) return;
    (event.currentTarget as Element).setPointerCapture(event.pointerId);
    from = hour;
    setDraft(changed(from, hour));
  }

  function move(event: PointerEvent) {
    const hour = draft() && hourAt(event);
    if (hour !== undefined) setDraft(changed(from, hour));
  }

  function end() {
    const chosen = draft();
    setDraft(undefined);
    if (chosen) props.onChange(chosen);
  }

  function onKeyDown(event: KeyboardEvent) {
    const step = steps[event.key];
    if (step !== undefined) setAt((at() + step + 168) % 168);
    else if (event.key === " ") props.onChange(changed(at(), at()));
    else return;
    event.preventDefault();
  }

  return (
    <div
      class="week"
      role="grid"
      aria-label={props.label}
      aria-multiselectable="true"
      aria-activedescendant={`hour-${at()}`}
      tabindex="0"
      onPointerDown={begin}
      onPointerMove={move}
      onPointerUp={end}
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
      <For each={weekdays}>
        {(day, row) => (
          <div role="row">
            <span role="rowheader">{weekday(day, "short")}</span>
            <For each={hoursOfDay}>
              {(hour) => {
                const place = row() * 24 + hour;
                const speed = () => hours()[place]!;
                const name = () => (speed() === free ? "" : `, ${props.nameOf(speed())}`);
                return (
                  <span
                    id={`hour-${place}`}
                    role="gridcell"
                    aria-label={`${weekday(day)}, ${hour}:00${name()}`}
                    aria-selected={speed() !== free}
                    classList={{ at: at() === place }}
                    data-hour={place}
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

/** True for an hour in the rectangle between two others. */
function isInside(hour: number, one: number, other: number): boolean {
  const between = (value: number, a: number, b: number) => value >= Math.min(a, b) && value <= Math.max(a, b);
  const day = (hour: number) => Math.floor(hour / 24);
  return between(hour % 24, one % 24, other % 24) && between(day(hour), day(one), day(other));
}

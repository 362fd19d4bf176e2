// The months and years of the whole library along the gallery's right edge, which act as its scroll bar. A phone
// shows only the handle until the user drags it.

import { For, Show, createMemo, createSignal, onCleanup } from "solid-js";
import { locale } from "../format";
import { coreTexts } from "../i18n";
import { spanAt, type MonthSpan } from "./months";

const texts = () => coreTexts().photos.gallery;

/** The height of a label, in pixels. A shorter month is too small to aim at a day in it. */
const LABEL_HEIGHT = 28;
/** With more years than this, only the years have labels. */
const MAX_YEARS_WITH_MONTHS = 3;
/** How long a dragged handle must stay in place to be at rest. */
const REST_MS = 200;
/** How many months each key moves. */
const KEY_STEPS: Record<string, number> = {
  ArrowUp: -1,
  ArrowDown: 1,
  PageUp: -12,
  PageDown: 12,
  Home: -Infinity,
  End: Infinity,
};

interface DateScrubberProps {
  /** Newest first, and not empty. */
  months: MonthSpan[];
  /** The entry at the top of the viewport. */
  index: number;
  height: number;
  onJump: (index: number) => void;
  /** Reports whether the handle is being dragged and has not come to rest. */
  onScrubbing: (isScrubbing: boolean) => void;
}

/** A month's part of the rail, in pixels. */
interface Segment extends MonthSpan {
  top: number;
  height: number;
}

export function DateScrubber(props: DateScrubberProps) {
  let rail!: HTMLDivElement;
  let restTimer: number | undefined;
  const [hovered, setHovered] = createSignal<number>();
  const [isDragging, setDragging] = createSignal(false);
  const segments = createMemo(() => divideRail(props.months, props.height - LABEL_HEIGHT));
  const segmentOf = (index: number) => spanAt(segments(), index)!;
  const current = () => segments().indexOf(segmentOf(props.index));

  function topOf(index: number): number {
    const { first, count, top, height } = segmentOf(index);
    return top + (Math.max(0, index - first) / count) * height;
  }

  function indexUnder(event: PointerEvent): number {
    const y = event.clientY - rail.getBoundingClientRect().top - LABEL_HEIGHT / 2;
    const segment = segments().findLast(({ top }) => top <= y);
    if (!segment) return 0;

    const { first, count, top, height } = segment;
    if (y >= top + height) return first + count - 1;
    return height < LABEL_HEIGHT ? first : first + Math.floor(((y - top) / height) * count);
  }

  function onPointerDown(event: PointerEvent) {
    rail.setPointerCapture(event.pointerId);
    setDragging(true);
    setHovered(undefined);
    // A finger has only grabbed the handle so far.
    const isGrab = event.pointerType === "touch" && (event.target as Element).matches(".current");
    if (!isGrab) props.onJump(indexUnder(event));
  }

  function onPointerMove(event: PointerEvent) {
    if (!isDragging()) {
      setHovered(indexUnder(event));
      return;
    }

    props.onScrubbing(true);
    props.onJump(indexUnder(event));
    clearTimeout(restTimer);
    restTimer = window.setTimeout(comeToRest, REST_MS);
  }

  function onRelease(event: PointerEvent) {
    if (event.target !== rail) return;
    setDragging(false);
    comeToRest();
  }

  function comeToRest() {
    clearTimeout(restTimer);
    props.onScrubbing(false);
  }
  onCleanup(comeToRest);

  function onKeyDown(event: KeyboardEvent) {
    const step = KEY_STEPS[event.key];
    if (!step) return;
    event.preventDefault();
    event.stopPropagation();

    const next = Math.max(0, Math.min(current() + step, segments().length - 1));
    props.onJump(segments()[next]!.first);
  }

  const placeAt = (top: number) => ({ transform: `translateY(${top}px)` });
  return (
    <div
      ref={rail}
      class="date-scrubber"
      classList={{ dragging: isDragging() }}
      role="slider"
      tabindex="0"
      aria-label={texts().month}
      aria-orientation="vertical"
      aria-valuemin="1"
      aria-valuemax={segments().length}
      aria-valuenow={segments().length - current()}
      aria-valuetext={monthName(segmentOf(props.index))}
      onPointerDown={onPointerDown}
      onPointerMove={onPointerMove}
      onPointerLeave={() => setHovered(undefined)}
      onLostPointerCapture={onRelease}
      onKeyDown={onKeyDown}
    >
      <For each={labelsFor(segments())}>
        {({ text, top }) => (
          <span hidden={Math.abs(top - topOf(props.index)) < LABEL_HEIGHT} style={placeAt(top)}>
            {text}
          </span>
        )}
      </For>
      <span class="current" style={placeAt(topOf(props.index))}>
        {monthName(segmentOf(props.index))}
      </span>
      <Show when={hovered() !== undefined}>
        <span class="hovered" style={placeAt(topOf(hovered()!))}>
          {monthName(segmentOf(hovered()!))}
        </span>
      </Show>
    </div>
  );
}

/** Shares half of the rail equally, so that a month with a single photo can be reached too. */
function divideRail(months: MonthSpan[], railHeight: number): Segment[] {
  const total = months.reduce((sum, { count }) => sum + count, 0);
  const segments: Segment[] = [];
  let top = 0;
  for (const month of months) {
    const height = (railHeight / 2) * (1 / months.length + month.count / total);
    segments.push({ ...month, top, height });
    top += height;
  }
  return segments;
}

function labelsFor(segments: Segment[]) {
  const hasMonths = new Set(segments.map(yearOf)).size <= MAX_YEARS_WITH_MONTHS;
  const labels: { text: string; top: number }[] = [];
  for (const segment of segments) {
    const text = hasMonths ? monthName(segment) : yearOf(segment);
    const last = labels.at(-1);
    if (!last || (last.text !== text && segment.top - last.top >= LABEL_HEIGHT))
      labels.push({ text, top: segment.top });
  }
  return labels;
}

const yearOf = ({ month }: MonthSpan) => month.slice(0, 4);

function monthName({ month }: MonthSpan): string {
  const format = { month: "short", year: "numeric", timeZone: "UTC" } as const;
  return new Date(month).toLocaleDateString(locale(), format);
}

// A timeline of a folder's changes, with a marker at the displayed moment. The ring at the end is the
// present.

import { For, Show } from "solid-js";
import type { FolderMoments } from "../api/types";
import { formatDate, formatLongDateTime, formatDateTime } from "../format";
import { Icon } from "../components/icon";
import { featureTexts } from "../i18n/features";
import { momentIndex } from "./moments";
import { personName } from "../people/names";

const texts = () => featureTexts().history.timeline;

const DAY_MS = 86_400_000;
/** With fewer days than this, each bar represents a moment instead of a day. */
const MIN_DAYS = 4;
/** The ends of the axis, as percentages of the width. */
const [LEFT, RIGHT] = [1, 98.5];
/** The y coordinate of the axis in pixels, which also limits the height of the bars. */
const BASELINE = 32;

interface TimelineProps {
  at: string;
  history: FolderMoments | undefined;
  /** Called with the selected time, or `undefined` for the present. */
  onSelect: (at: string | undefined) => void;
}

/**
 * Returns the times of the changes before and after the displayed one. The latest change counts as the
 * present.
 */
export function adjacentMoments(history: FolderMoments | undefined, at: string) {
  const moments = history?.moments ?? [];
  const index = momentIndex(moments, at);
  return { earlier: moments[index + 1]?.at, later: index > 1 ? moments[index - 1]!.at : undefined };
}

export function Timeline(props: TimelineProps) {
  const moments = () => props.history?.moments ?? [];
  const next = () => moments()[momentIndex(moments(), props.at) - 1];
  const adjacent = () => adjacentMoments(props.history, props.at);
  const bars = () => {
    const days = props.history?.days ?? [];
    if (days.length >= MIN_DAYS) return days.map(({ day, changes }) => ({ at: day, changes }));
    return moments().toReversed();
  };
  const start = () => Math.min(Date.parse(bars()[0]?.at ?? props.at), Date.parse(props.at));
  const span = () => Math.max(1, Date.now() - start());
  const x = (time: number) =>
    LEFT + ((RIGHT - LEFT) * Math.min(Math.max(0, time - start()), span())) / span();
  const width = () => Math.min(1, Math.max(0.3, (0.7 * (RIGHT - LEFT) * DAY_MS) / span()));
  const highest = () => Math.max(...bars().map(({ changes }) => changes));
  const height = (changes: number) => 3 + (BASELINE - 5) * Math.sqrt(changes / highest());
  const who = () => next()?.by.user && texts().by(personName(next()!.by.user!));

  function onClick(event: MouseEvent) {
    const box = (event.currentTarget as Element).getBoundingClientRect();
    const clicked = (100 * (event.clientX - box.left)) / box.width;
    const distance = (time: string) => Math.abs(x(Date.parse(time)) - clicked);
    const nearest = moments().toSorted((a, b) => distance(a.at) - distance(b.at))[0];
    const isNow = !nearest || Math.abs(RIGHT - clicked) < distance(nearest.at);
    props.onSelect(isNow ? undefined : nearest.at);
  }

  return (
    <section class="timeline" aria-label={texts().title}>
      <div class="row">
        <span class="grow" aria-live="polite">
          <strong>{formatLongDateTime(props.at)}</strong> <span class="desktop-only">{texts().asItWas}</span>
        </span>
        <button
          class="btn icon"
          aria-label={texts().earlier}
          title={texts().earlier}
          disabled={!adjacent().earlier}
          onClick={() => props.onSelect(adjacent().earlier)}
        >
          <Icon name="left" />
        </button>
        <button
          class="btn icon"
          aria-label={texts().later}
          title={texts().later}
          onClick={() => props.onSelect(adjacent().later)}
        >
          <Icon name="right" />
        </button>
      </div>
      <svg class="bars" role="img" aria-label={texts().bars} onClick={onClick}>
        <line x1="0" x2="100%" y1={BASELINE} y2={BASELINE} />
        <For each={bars()}>
          {({ at, changes }) => (
            <rect
              classList={{ highlighted: next()?.at.startsWith(at) }}
              x={`${x(Date.parse(at)) - width() / 2}%`}
              y={BASELINE - height(changes)}
              width={`${width()}%`}
              height={height(changes)}
              rx="2"
            />
          )}
        </For>
        <line
          class="marker"
          x1={`${x(Date.parse(props.at))}%`}
          x2={`${x(Date.parse(props.at))}%`}
          y1="0"
          y2={BASELINE}
        />
        <circle class="marker" cx={`${x(Date.parse(props.at))}%`} cy={BASELINE} r="6" />
        <circle class="ring" cx={`${RIGHT}%`} cy={BASELINE} r="6" />
      </svg>
      <div class="row small">
        <span class="desktop-only">{formatDate(new Date(start()).toISOString())}</span>
        <span class="grow next truncate">
          <Show when={next()}>
            {(next) => <>{texts().next(formatDateTime(next().at), next().changes, who() || "")}</>}
          </Show>
        </span>
        <button class="now" onClick={() => props.onSelect(undefined)}>
          {texts().now}
        </button>
      </div>
    </section>
  );
}

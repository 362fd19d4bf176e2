// The changes of a folder along the time, with a hand at the shown moment. The ring at the end is now.

import { For, Show } from "solid-js";
import type { FolderMoments } from "../api/types";
import { date, fullMoment, moment, number } from "../format";
import { Icon } from "../parts/icon";
import { words } from "../words";
import { placeIn } from "./moments";

const texts = words({
  en: {
    title: "Look back",
    asItWas: "– you see this folder as it was",
    earlier: "Earlier change (←)",
    later: "Later change (→)",
    bars: "Changes over time",
    next: (at: string, n: number, who: string) =>
      `${at}: ${n === 1 ? "1 change" : `${number(n)} changes`}${who}`,
    by: (who: string) => ` by ${who}`,
    now: "Now",
  },
  de: {
    title: "Zurückblicken",
    asItWas: "– du siehst den Ordner, wie er war",
    earlier: "Frühere Änderung (←)",
    later: "Spätere Änderung (→)",
    bars: "Änderungen im Lauf der Zeit",
    next: (at, n, who) => `${at}: ${n === 1 ? "1 Änderung" : `${number(n)} Änderungen`}${who}`,
    by: (who) => ` von ${who}`,
    now: "Jetzt",
  },
});

const dayMs = 86_400_000;
/** With fewer days, bars stand for moments. */
const daysMin = 4;
/** Where the line begins and ends, in percent of the width. */
const [left, right] = [1, 98.5];
/** The height of the line, and of the highest bar, in pixels. */
const ground = 32;

interface TimeLineProps {
  at: string;
  known: FolderMoments | undefined;
  /** Shows another time; `undefined` is now. */
  onGo: (at: string | undefined) => void;
}

/** Returns the times of the changes before and after the one that is shown. The latest one leads to now. */
export function neighbours(known: FolderMoments | undefined, at: string) {
  const moments = known?.moments ?? [];
  const place = placeIn(moments, at);
  return { earlier: moments[place + 1]?.at, later: place > 1 ? moments[place - 1]!.at : undefined };
}

export function TimeLine(props: TimeLineProps) {
  const moments = () => props.known?.moments ?? [];
  const next = () => moments()[placeIn(moments(), props.at) - 1];
  const around = () => neighbours(props.known, props.at);
  const bars = () => {
    const days = props.known?.days ?? [];
    if (days.length >= daysMin) return days.map(({ day, changes }) => ({ at: day, changes }));
    return moments().toReversed();
  };
  const start = () => Math.min(Date.parse(bars()[0]?.at ?? props.at), Date.parse(props.at));
  const span = () => Math.max(1, Date.now() - start());
  const x = (time: number) =>
    left + ((right - left) * Math.min(Math.max(0, time - start()), span())) / span();
  const width = () => Math.min(1, Math.max(0.3, (0.7 * (right - left) * dayMs) / span()));
  const highest = () => Math.max(...bars().map(({ changes }) => changes));
  const height = (changes: number) => 3 + (ground - 5) * Math.sqrt(changes / highest());
  const who = () => next()?.by.user && texts().by(next()!.by.user!);

  function onClick(event: MouseEvent) {
    const box = (event.currentTarget as Element).getBoundingClientRect();
    const clicked = (100 * (event.clientX - box.left)) / box.width;
    const distance = (time: string) => Math.abs(x(Date.parse(time)) - clicked);
    const nearest = moments().toSorted((one, other) => distance(one.at) - distance(other.at))[0];
    const isNow = !nearest || Math.abs(right - clicked) < distance(nearest.at);
    props.onGo(isNow ? undefined : nearest.at);
  }

  return (
    <section class="back" aria-label={texts().title}>
      <div class="row">
        <span class="grow" aria-live="polite">
          <strong>{fullMoment(props.at)}</strong> <span class="desk">{texts().asItWas}</span>
        </span>
        <button
          class="btn icon"
          aria-label={texts().earlier}
          title={texts().earlier}
          disabled={!around().earlier}
          onClick={() => props.onGo(around().earlier)}
        >
          <Icon name="left" />
        </button>
        <button
          class="btn icon"
          aria-label={texts().later}
          title={texts().later}
          onClick={() => props.onGo(around().later)}
        >
          <Icon name="right" />
        </button>
      </div>
      <svg class="bars" role="img" aria-label={texts().bars} onClick={onClick}>
        <line x1="0" x2="100%" y1={ground} y2={ground} />
        <For each={bars()}>
          {({ at, changes }) => (
            <rect
              classList={{ hot: next()?.at.startsWith(at) }}
              x={`${x(Date.parse(at)) - width() / 2}%`}
              y={ground - height(changes)}
              width={`${width()}%`}
              height={height(changes)}
              rx="2"
            />
          )}
        </For>
        <line
          class="hand"
          x1={`${x(Date.parse(props.at))}%`}
          x2={`${x(Date.parse(props.at))}%`}
          y1="0"
          y2={ground}
        />
        <circle class="hand" cx={`${x(Date.parse(props.at))}%`} cy={ground} r="6" />
        <circle class="ring" cx={`${right}%`} cy={ground} r="6" />
      </svg>
      <div class="row small">
        <span class="desk">{date(new Date(start()).toISOString())}</span>
        <span class="grow next clip">
          <Show when={next()}>{(next) => texts().next(moment(next().at), next().changes, who() || "")}</Show>
        </span>
        <button class="now" onClick={() => props.onGo(undefined)}>
          {texts().now}
        </button>
      </div>
    </section>
  );
}

// One number for each quarter of an hour of the last day, as bars.

import { Index } from "solid-js";
import type { Schemas } from "../api/types";
import { moment } from "../format";
import { words } from "../words";

type Activity = Schemas["Activity"];

/** The server has this many samples after a day. */
const bars = 96;
const height = 48;

const texts = words({
  en: { ago: "24 hours ago", now: "now", most: (most: string) => `up to ${most}` },
  de: { ago: "vor 24 Stunden", now: "jetzt", most: (most) => `bis zu ${most}` },
});

interface ChartProps {
  title: string;
  activity: Activity[];
  of: Exclude<keyof Activity, "until">;
  shown: (value: number) => string;
}

export function Chart(props: ChartProps) {
  const values = () => props.activity.map((sample) => sample[props.of]);
  const most = () => Math.max(...values());
  // Space is a level; all others add up.
  const whole = () => (props.of === "used" ? values().at(-1)! : values().reduce((sum, one) => sum + one));
  const bar = (value: number) => value && Math.max(1.5, (value / most()) * height);
  return (
    <figure class="card chart" classList={{ faults: props.of === "errors" }}>
      <figcaption class="row">
        <span class="grow dim">{props.title}</span>
        <strong>{props.shown(whole())}</strong>
      </figcaption>
      <svg
        viewBox={`0 0 ${bars} ${height}`}
        preserveAspectRatio="none"
        role="img"
        aria-label={texts().most(props.shown(most()))}
      >
        <Index each={values()}>
          {(value, at) => (
            <rect x={bars - values().length + at} y={height - bar(value())} width="0.8" height={bar(value())}>
              <title>{`${moment(props.activity[at]!.until)}: ${props.shown(value())}`}</title>
            </rect>
          )}
        </Index>
      </svg>
      <p class="row small dim">
        <span class="grow">{texts().ago}</span>
        {texts().now}
      </p>
    </figure>
  );
}

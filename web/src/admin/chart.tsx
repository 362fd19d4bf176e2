// A bar chart of the last 24 hours, with one bar per 15 minutes.

import { Index } from "solid-js";
import type { Schemas } from "../api/types";
import { formatDateTime } from "../format";
import { featureTexts } from "../i18n/features";

type Activity = Schemas["Activity"];

/** The number of samples the server collects in a day. */
const BAR_COUNT = 96;
const HEIGHT = 48;

const texts = () => featureTexts().admin.chart;

interface ChartProps {
  title: string;
  activity: Activity[];
  metric: Exclude<keyof Activity, "until">;
  format: (value: number) => string;
}

export function Chart(props: ChartProps) {
  const values = () => props.activity.map((sample) => sample[props.metric]);
  const max = () => Math.max(...values());
  // Used space is a gauge. The other metrics are counters, so they are summed.
  const summary = () =>
    props.metric === "used" ? values().at(-1)! : values().reduce((sum, value) => sum + value);
  const barHeight = (value: number) => value && Math.max(1.5, (value / max()) * HEIGHT);
  return (
    <figure class="card chart" classList={{ errors: props.metric === "errors" }}>
      <figcaption class="row">
        <span class="grow muted">{props.title}</span>
        <strong>{props.format(summary())}</strong>
      </figcaption>
      <svg
        viewBox={`0 0 ${BAR_COUNT} ${HEIGHT}`}
        preserveAspectRatio="none"
        role="img"
        aria-label={texts().max(props.format(max()))}
      >
        <Index each={values()}>
          {(value, index) => (
            <rect
              x={BAR_COUNT - values().length + index}
              y={HEIGHT - barHeight(value())}
              width="0.8"
              height={barHeight(value())}
            >
              <title>{`${formatDateTime(props.activity[index]!.until)}: ${props.format(value())}`}</title>
            </rect>
          )}
        </Index>
      </svg>
      <p class="row small muted">
        <span class="grow">{texts().ago}</span>
        {texts().now}
      </p>
    </figure>
  );
}

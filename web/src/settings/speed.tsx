// How fast a device, or all devices of the user together, may be at each hour of the week.

import { Index, Show, createSignal, onMount } from "solid-js";
import { call } from "../api/call";
import type { Schemas } from "../api/types";
import { Card } from "../parts/card";
import { attempt } from "../parts/messages";
import { words } from "../words";
import "./settings.css";
import { weekOf, windowsOf, type Speed, type Week } from "./week";
import { WeekGrid } from "./week-grid";

const megabyte = 1_000_000;

const texts = words({
  en: {
    title: "Speed over the week",
    all: "For all your devices together. ",
    note: "Enter a speed, and drag over its hours, by the server’s clock.",
    speed: (n: number) => `Speed ${n}`,
    down: "Download at most",
    up: "Upload at most",
    hours: "Hours with a limit",
    always: "All week",
    another: "Another speed",
  },
  de: {
    title: "Geschwindigkeit in der Woche",
    all: "Für alle deine Geräte zusammen. ",
    note: "Gib ein Tempo ein und ziehe über seine Stunden. Es zählt die Uhr des Servers.",
    speed: (n) => `Tempo ${n}`,
    down: "Herunterladen höchstens",
    up: "Hochladen höchstens",
    hours: "Stunden mit einer Grenze",
    always: "Ganze Woche",
    another: "Weiteres Tempo",
  },
});

/** Without the id of a `device`, it is for all of them. */
export function SpeedCard(props: { device?: string }) {
  const address = props.device ? `/api/devices/${props.device}/limits` : "/api/me/limits";
  const [week, setWeek] = createSignal<Week>();
  /** The speed that hours get. */
  const [chosen, setChosen] = createSignal(0);
  /** The last request. The next one waits for it, so that the last change counts. */
  let saving = Promise.resolve();

  async function load() {
    setWeek(weekOf((await call<Schemas["Speeds"]>("GET", address)).windows));
    setChosen(0);
  }
  onMount(() => attempt(load));

  function save(change: Partial<Week>) {
    const body = { windows: windowsOf(setWeek({ ...week()!, ...change })) };
    const saved = saving.then(() => call<void>("PUT", address, { body }));
    // After a refusal, the page shows what applies.
    saving = saved.catch(() => attempt(load));
    attempt(() => saved);
  }

  function change(place: number, rates: Speed) {
    setChosen(place);
    save({ speeds: week()!.speeds.map((speed, at) => (at === place ? { ...speed, ...rates } : speed)) });
  }

  function add() {
    setChosen(week()!.speeds.length);
    setWeek({ ...week()!, speeds: [...week()!.speeds, {}] });
  }

  const nameOf = (place: number) => texts().speed(place + 1);
  return (
    <Show when={week()}>
      {(week) => (
        <Card title={texts().title} note={(props.device ? "" : texts().all) + texts().note}>
          <li>
            <WeekGrid
              label={texts().hours}
              hours={week().hours}
              speed={chosen()}
              nameOf={nameOf}
              onChange={(hours) => save({ hours })}
            />
          </li>
          <Index each={week().speeds}>
            {(speed, place) => (
              <li class="speed" aria-label={nameOf(place)}>
                <button
                  data-shade={place % 3}
                  aria-label={nameOf(place)}
                  aria-pressed={chosen() === place}
                  onClick={() => setChosen(place)}
                >
                  {place + 1}
                </button>
                <Rate
                  arrow="↓"
                  label={texts().down}
                  value={speed().down}
                  onChange={(down) => change(place, { down })}
                />
                <Rate
                  arrow="↑"
                  label={texts().up}
                  value={speed().up}
                  onChange={(up) => change(place, { up })}
                />
              </li>
            )}
          </Index>
          <li>
            <button class="btn quiet" onClick={() => save({ hours: week().hours.map(chosen) })}>
              {texts().always}
            </button>
            <button class="btn quiet" onClick={add}>
              {texts().another}
            </button>
          </li>
        </Card>
      )}
    </Show>
  );
}

interface RateProps {
  arrow: string;
  label: string;
  value?: number | null;
  onChange: (bytes: number | null) => void;
}

function Rate(props: RateProps) {
  return (
    <label class="input rate" title={props.label}>
      <span aria-hidden="true">{props.arrow}</span>
      <input
        class="grow bare"
        aria-label={props.label}
        type="number"
        min="0"
        step="any"
        placeholder="∞"
        value={props.value ? props.value / megabyte : ""}
        onChange={(event) => props.onChange(Math.round(Number(event.currentTarget.value) * megabyte) || null)}
      />
      <small class="dim">MB/s</small>
    </label>
  );
}

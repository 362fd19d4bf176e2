// Bandwidth limits for each hour of the week, for one device or for all of the user's devices together.

import { Index, Show, createSignal, onMount } from "solid-js";
import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { Card } from "../components/card";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import "./settings.css";
import { parseWeek, serializeWeek, type Speed, type Week } from "./week";
import { WeekGrid } from "./week-grid";

const MEGABYTE = 1_000_000;

const texts = () => featureTexts().settings.speed;

/** Without a `device` ID, the limits apply to all devices. */
export function SpeedCard(props: { device?: string }) {
  const [week, setWeek] = createSignal<Week>();
  /** The index of the speed that the grid assigns to hours. */
  const [selected, setSelected] = createSignal(0);
  /** The latest request. Each save waits for the previous one, so that the last change wins. */
  let saving = Promise.resolve();

  async function load() {
    setWeek(parseWeek((await loadLimits(props.device)).windows));
    setSelected(0);
  }
  onMount(() => attempt(load));

  function save(change: Partial<Week>) {
    const body = { windows: serializeWeek(setWeek({ ...week()!, ...change })) };
    const device = props.device;
    const saved = saving.then(() => saveLimits(device, body));
    // If the server rejects the change, reload the limits that are in effect.
    saving = saved.catch(() => attempt(load));
    attempt(() => saved);
  }

  function change(index: number, rates: Speed) {
    setSelected(index);
    save({ speeds: week()!.speeds.map((speed, i) => (i === index ? { ...speed, ...rates } : speed)) });
  }

  function add() {
    setSelected(week()!.speeds.length);
    setWeek({ ...week()!, speeds: [...week()!.speeds, {}] });
  }

  const nameOf = (index: number) => texts().speed(index + 1);
  return (
    <Show when={week()}>
      {(week) => (
        <Card title={texts().title} note={(props.device ? "" : texts().all) + texts().note}>
          <li>
            <WeekGrid
              label={texts().hours}
              hours={week().hours}
              speed={selected()}
              nameOf={nameOf}
              onChange={(hours) => save({ hours })}
            />
          </li>
          <Index each={week().speeds}>
            {(speed, index) => (
              <li class="speed" aria-label={nameOf(index)}>
                <button
                  data-shade={index % 3}
                  aria-label={nameOf(index)}
                  aria-pressed={selected() === index}
                  onClick={() => setSelected(index)}
                >
                  {index + 1}
                </button>
                <RateInput
                  arrow="↓"
                  label={texts().down}
                  value={speed().down}
                  onChange={(down) => change(index, { down })}
                />
                <RateInput
                  arrow="↑"
                  label={texts().up}
                  value={speed().up}
                  onChange={(up) => change(index, { up })}
                />
              </li>
            )}
          </Index>
          <li>
            <button class="btn quiet" onClick={() => save({ hours: week().hours.map(selected) })}>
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

interface RateInputProps {
  arrow: string;
  label: string;
  value?: number | null;
  onChange: (bytes: number | null) => void;
}

function RateInput(props: RateInputProps) {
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
        value={props.value ? props.value / MEGABYTE : ""}
        onChange={(event) => props.onChange(Math.round(Number(event.currentTarget.value) * MEGABYTE) || null)}
      />
      <small class="muted">MB/s</small>
    </label>
  );
}

function loadLimits(id?: string) {
  return id ? api.get("/api/devices/{id}/limits", { params: { id } }) : api.get("/api/me/limits");
}

async function saveLimits(id: string | undefined, body: Schemas["NewSpeeds"]) {
  if (id) await api.put("/api/devices/{id}/limits", { params: { id }, body });
  else await api.put("/api/me/limits", { body });
}

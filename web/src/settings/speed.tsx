// Bandwidth limits for each hour of the week, for one device or for all of the user's devices together.

import { Index, Show, createSignal, onCleanup, onMount } from "solid-js";
import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { Card } from "../components/card";
import { attempt, showError } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import "./settings.css";
import { parseWeek, serializeWeek, withRates, type Speed, type Week } from "./week";
import { WeekGrid } from "./week-grid";

const MEGABYTE = 1_000_000;

const texts = () => featureTexts().settings.speed;

/** Without a `device` ID, the limits apply to all devices. */
export function SpeedCard(props: { device?: string }) {
  const [week, setWeek] = createSignal<Week>();
  /** Only set for the user's own devices. */
  const [all, setAll] = createSignal<Schemas["SyncedLimits"] | null>();
  /** The index of the speed that the grid assigns to hours. */
  const [selected, setSelected] = createSignal(0);
  /** The latest request. Each save waits for the previous one, so that the last change wins. */
  let saving = Promise.resolve();
  /** The week that the server is known to have. */
  let savedWeek: Week | undefined;
  /** The week in the latest request. */
  let latestWeek: Week | undefined;

  async function load() {
    const before = week();
    await saving;
    const limits = await loadLimits(props.device);
    // Keep an edit that was made during the request.
    if (week() !== before) return;
    savedWeek = setWeek(parseWeek(limits.windows));
    setAll(limits.all);
    setSelected(0);
  }
  const reload = () => void attempt(load);
  onMount(reload);
  // The user may have run `larder limit` in another window.
  window.addEventListener("focus", reload);
  onCleanup(() => window.removeEventListener("focus", reload));

  function save(change: Partial<Week>) {
    latestWeek = setWeek({ ...week()!, ...change });
    saving = saveAfter(saving, latestWeek);
  }

  async function saveAfter(previous: Promise<void>, changed: Week) {
    await previous;
    try {
      await saveLimits(props.device, { windows: serializeWeek(changed) });
      savedWeek = changed;
    } catch (error) {
      showError(error);
      // A later change includes this one, and may still succeed.
      if (changed !== latestWeek) return;
      setWeek(savedWeek);
      setSelected(0);
      // The server may have applied the change, although its response was lost.
      reload();
    }
  }

  function change(index: number, rates: Speed) {
    setSelected(index);
    save(withRates(week()!, index, rates));
  }

  function add() {
    setSelected(week()!.speeds.length);
    setWeek({ ...week()!, speeds: [...week()!.speeds, {}] });
  }

  const nameOf = (index: number) => texts().speed(index + 1);
  return (
    <Show when={week()}>
      {(week) => (
        <Card
          title={texts().title}
          note={
            (props.device ? "" : texts().all) +
            texts().note +
            (all() ? texts().deviceTime : texts().serverTime)
          }
        >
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
                  onChange={(down) => change(index, { down: down || null })}
                />
                <RateInput
                  arrow="↑"
                  label={texts().up}
                  value={speed().up}
                  onChange={(up) => change(index, { up: all() ? up : up || null })}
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
          <OtherLimit label={texts().total} limits={{ total: all()?.own.total }} />
          <OtherLimit label={texts().admin} limits={all()?.admin} usesServerTime />
          <OtherLimit label={texts().account} limits={all()?.account} usesServerTime />
        </Card>
      )}
    </Show>
  );
}

/** A limit that also applies to the device, but is edited elsewhere. */
function OtherLimit(props: {
  label: string;
  limits?: Schemas["LimitRecord"] | null;
  usesServerTime?: boolean;
}) {
  const text = () => {
    const { down, up, total } = props.limits ?? {};
    const rates = Object.entries({ "↓": down, "↑": up, "↓↑": total })
      .filter(([, limit]) => limit && limit !== "off")
      .map(([arrow, limit]) => `${arrow} ${limit}`)
      .join(" · ");
    return props.usesServerTime && rates.includes(":") ? texts().inServerTime(rates) : rates;
  };
  return (
    <Show when={text()}>
      <li>
        <div>
          <small class="muted">{props.label}</small>
          <div>{text()}</div>
        </div>
      </li>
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
        value={typeof props.value === "number" ? Number((props.value / MEGABYTE).toFixed(3)) : ""}
        onChange={({ currentTarget: { value } }) =>
          props.onChange(value ? Math.round(Number(value) * MEGABYTE) : null)
        }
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

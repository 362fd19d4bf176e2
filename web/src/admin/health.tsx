// Shows that the server is well, or what to do.

import { For, Show, createEffect, createResource, createSignal, onCleanup } from "solid-js";
import { call } from "../api/call";
import type { Page, Schedule, Schemas } from "../api/types";
import { date, moment, number, size } from "../format";
import { Card } from "../parts/card";
import { Icon } from "../parts/icon";
import { attempt } from "../parts/messages";
import { words } from "../words";
import { Chart } from "./chart";
import { warnings, type Warning } from "./warnings";

type Status = Schemas["ServerStatus"];

/** The time between two looks at the server, and that while a check runs, in milliseconds. */
const period = 30_000;
const periodOfCheck = 1000;

const texts = words({
  en: {
    well: "All is well",
    unwell: (n: number) => (n === 1 ? "One thing needs you" : `${n} things need you`),
    since: (time: string) => `Running since ${time}`,
    space: "Space",
    free: (used: string, free: string) => `${used} of files, with deleted ones · ${free} free`,
    check: "Check for damage",
    never: "Not checked yet. A check reads every stored byte, while work goes on.",
    checked: (time: string, bytes: string) => `Last check: ${time} · ${bytes} read`,
    damaged: (n: number) => (n === 1 ? "1 file damaged" : `${n ? number(n) : "no"} files damaged`),
    next: (day: string) => `Next check: ${day}`,
    begin: "Check now and monthly",
    now: "Check now",
    running: "Checking …",
    day: "The last 24 hours",
    received: "Received",
    sent: "Sent",
    requests: "Requests",
    errors: "Failed requests",
    used: "Size of all files",
  },
  de: {
    well: "Alles in Ordnung",
    unwell: (n) => (n === 1 ? "Eine Sache braucht dich" : `${n} Dinge brauchen dich`),
    since: (time) => `Läuft seit ${time}`,
    space: "Platz",
    free: (used, free) => `${used} Dateien, mit gelöschten · ${free} frei`,
    check: "Auf Schäden prüfen",
    never: "Noch nicht geprüft. Eine Prüfung liest jedes gespeicherte Byte, die Arbeit geht dabei weiter.",
    checked: (time, bytes) => `Letzte Prüfung: ${time} · ${bytes} gelesen`,
    damaged: (n) => (n === 1 ? "1 Datei beschädigt" : `${n ? number(n) : "keine"} Dateien beschädigt`),
    next: (day) => `Nächste Prüfung: ${day}`,
    begin: "Jetzt und monatlich prüfen",
    now: "Jetzt prüfen",
    running: "Prüfung läuft …",
    day: "Die letzten 24 Stunden",
    received: "Empfangen",
    sent: "Gesendet",
    requests: "Anfragen",
    errors: "Gescheiterte Anfragen",
    used: "Größe aller Dateien",
  },
});

async function load() {
  // The schedule first: once it says that a check is over, the status has the result.
  const { items } = await call<Page<Schedule>>("GET", "/api/sync/schedule/list", { query: { server: true } });
  const schedule = items.find(({ task, enabled }) => task === "scrub" && enabled);
  return { schedule, status: await call<Status>("GET", "/api/server/status") };
}

export function Health() {
  const [known, { refetch }] = createResource(load);
  /** The run before the one that was asked for here. The server takes some seconds to begin another one. */
  const [before, setBefore] = createSignal<string>();
  const lastRun = () => known.latest!.schedule?.last_run_at ?? "";
  const isBusy = () => known.latest!.schedule?.running || before() === lastRun();
  createEffect(() => {
    if (!known.latest) return;
    const timer = setTimeout(refetch, isBusy() ? periodOfCheck : period);
    onCleanup(() => clearTimeout(timer));
  });

  const check = () =>
    attempt(async () => {
      const { timeZone } = Intl.DateTimeFormat().resolvedOptions();
      const monthly = {
        schedule_type: "monthly",
        day_of_month: 1,
        time_of_day: "03:00",
        time_zone: timeZone,
      };
      const body = { task: "scrub", ...monthly };
      const { schedule_id } =
        known.latest!.schedule ?? (await call<Schedule>("POST", "/api/sync/schedule/create", { body }));
      await call("POST", `/api/sync/schedule/${schedule_id}/run`);
      setBefore(lastRun());
      await refetch();
    });

  return (
    <Show when={known.latest?.status}>
      {(status) => (
        <>
          <Verdict status={status()} />
          <div class="cols">
            <Card title={texts().space} note={texts().free(size(status().used), size(status().available))}>
              <li>
                <progress
                  aria-label={texts().space}
                  value={status().used}
                  max={status().used + status().available}
                />
              </li>
            </Card>
            <Card title={texts().check} note={lastCheck(status())}>
              <li>
                <small class="grow dim">
                  <Show when={!isBusy() && known.latest!.schedule?.next_run_at}>
                    {(next) => texts().next(date(next()))}
                  </Show>
                </small>
                <button class="btn" disabled={isBusy()} onClick={check}>
                  {isBusy() ? texts().running : known.latest!.schedule ? texts().now : texts().begin}
                </button>
              </li>
            </Card>
          </div>
          <h2 class="card-title">{texts().day}</h2>
          <div class="charts">
            <For each={["received", "sent", "used", "requests", "errors"] as const}>
              {(of) => (
                <Chart
                  title={texts()[of]}
                  activity={status().activity}
                  of={of}
                  shown={of === "requests" || of === "errors" ? number : size}
                />
              )}
            </For>
          </div>
        </>
      )}
    </Show>
  );
}

function lastCheck({ last_scrub: last }: Status): string {
  if (!last) return texts().never;
  const checked = texts().checked(moment(last.ended_at), size(last.checked));
  return `${checked} · ${texts().damaged(last.damaged_files)}`;
}

function Verdict(props: { status: Status }) {
  const count = () => props.status.warnings.length;
  return (
    <section class="card verdict" classList={{ unwell: count() > 0 }}>
      <header aria-live="polite">
        <Icon name={count() > 0 ? "warning" : "check"} />
        <h2 class="grow">{count() > 0 ? texts().unwell(count()) : texts().well}</h2>
        <small class="desk">{texts().since(moment(props.status.started_at))}</small>
      </header>
      <ul>
        <For each={props.status.warnings}>
          {(warning) => <Advice warning={warning} status={props.status} />}
        </For>
      </ul>
    </section>
  );
}

function Advice(props: { warning: Warning; status: Status }) {
  const text = () => warnings()[props.warning];
  return (
    <li>
      <div class="grow">
        <p class="strong">{text()[0]}</p>
        <p>
          {text()[1]
            .split("`")
            .map((part, at) => (at % 2 ? <code>{part}</code> : part))}
        </p>
        <For each={props.warning === "damaged_files" ? props.status.last_scrub?.damaged : []}>
          {(path) => <p class="dim">{path}</p>}
        </For>
      </div>
    </li>
  );
}

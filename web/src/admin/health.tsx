// Shows the server's health, and how to fix any problems.

import { For, Show, createEffect, createResource, createSignal, onCleanup } from "solid-js";
import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { formatDate, formatDateTime, formatNumber, formatSize } from "../format";
import { Card } from "../components/card";
import { Icon } from "../components/icon";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { Chart } from "./chart";
import { HistoriesCard, SpaceCard } from "./space";

type Status = Schemas["ServerStatus"];

/** The polling intervals: normally, and while a scrub is running. */
const POLL_MS = 30_000;
const POLL_DURING_SCRUB_MS = 1000;

const texts = () => featureTexts().admin.health;

async function load() {
  // Load the schedule first: if it says that a scrub has finished, the status loaded afterward is sure to
  // include the result.
  const { items } = await api.get("/api/schedules", { query: { server: true } });
  const schedule = items.find(({ task, enabled }) => task === "scrub" && enabled);
  return { schedule, status: await api.get("/api/server/status") };
}

export function Health() {
  const [health, { refetch }] = createResource(load);
  /**
   * The time of the latest scrub when the user requested a new one. The server takes a few seconds to start
   * the new scrub, so the page shows it as running until that time changes.
   */
  const [previousRun, setPreviousRun] = createSignal<string>();
  const lastRun = () => health.latest!.schedule?.last_run_at ?? "";
  const isBusy = () => health.latest!.schedule?.running || previousRun() === lastRun();
  createEffect(() => {
    if (!health.latest) return;
    const timer = setTimeout(refetch, isBusy() ? POLL_DURING_SCRUB_MS : POLL_MS);
    onCleanup(() => clearTimeout(timer));
  });

  const startScrub = () =>
    attempt(async () => {
      if (isBusy()) return;
      const { timeZone } = Intl.DateTimeFormat().resolvedOptions();
      const body = {
        task: "scrub",
        schedule_type: "monthly",
        day_of_month: 1,
        time_of_day: "03:00",
        time_zone: timeZone,
      } as const;
      const { id } = health.latest!.schedule ?? (await api.post("/api/schedules", { body }));
      await api.post("/api/schedules/{id}/runs", { params: { id } });
      setPreviousRun(lastRun());
      await refetch();
    });

  return (
    <Show when={health.latest?.status}>
      {(status) => (
        <>
          <HealthSummary status={status()} />
          <div class="cols">
            <SpaceCard status={status()} />
            <div class="stack">
              <Card title={texts().check} note={lastCheck(status())}>
                <li>
                  <small class="grow muted">
                    <Show when={!isBusy() && health.latest!.schedule?.next_run_at}>
                      {(next) => <>{texts().next(formatDate(next()))}</>}
                    </Show>
                  </small>
                  {/* A disabled button would lose the focus, and leave no way to scroll by keyboard. */}
                  <button class="btn" aria-disabled={isBusy()} onClick={startScrub}>
                    {isBusy() ? texts().running : health.latest!.schedule ? texts().now : texts().begin}
                  </button>
                </li>
              </Card>
              <Show when={status().space?.largest_histories.length}>
                <HistoriesCard files={status().space!.largest_histories} />
              </Show>
            </div>
          </div>
          <h2 class="card-title">{texts().day}</h2>
          <div class="charts">
            <For each={["received", "sent", "used", "requests", "errors"] as const}>
              {(metric) => (
                <Chart
                  title={texts()[metric]}
                  activity={status().activity}
                  metric={metric}
                  format={metric === "requests" || metric === "errors" ? formatNumber : formatSize}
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
  const checked = texts().checked(formatDateTime(last.ended_at), formatSize(last.checked));
  return `${checked} · ${texts().damaged(last.damaged_files)}`;
}

function HealthSummary(props: { status: Status }) {
  const count = () => props.status.warnings.length;
  return (
    <section class="card health-summary" classList={{ "has-warnings": count() > 0 }}>
      <header aria-live="polite">
        <Icon name={count() > 0 ? "warning" : "check"} />
        <h2 class="grow">{count() > 0 ? texts().unhealthy(count()) : texts().healthy}</h2>
        <small class="desktop-only">{texts().since(formatDateTime(props.status.started_at))}</small>
      </header>
      <ul>
        <For each={props.status.warnings}>
          {(warning) => (
            <AdviceRow
              text={featureTexts().admin.warnings[warning]}
              paths={warning === "damaged_files" ? props.status.last_scrub?.damaged : []}
            />
          )}
        </For>
        <Show when={!props.status.has_backup}>
          <AdviceRow text={featureTexts().admin.noBackup} />
        </Show>
        <For each={props.status.missing_decoders}>
          {(name) => <AdviceRow text={featureTexts().admin.missingDecoder(name)} />}
        </For>
      </ul>
    </section>
  );
}

/** Shows a problem and what to do about it. Commands in the advice are wrapped in backticks. */
function AdviceRow(props: { text: readonly string[]; paths?: string[] }) {
  return (
    <li>
      <div class="grow">
        <p class="strong">{props.text[0]}</p>
        <p>
          <For each={props.text[1]?.split("`")}>
            {(part, index) => <>{index() % 2 ? <code>{part}</code> : part}</>}
          </For>
        </p>
        <For each={props.paths}>{(path) => <p class="muted">{path}</p>}</For>
      </div>
    </li>
  );
}

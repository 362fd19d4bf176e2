// Shows the server's health, and how to fix any problems.

import { For, Index, Show, createEffect, createResource, createSignal, onCleanup } from "solid-js";
import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { formatDate, formatDateTime, formatNumber, formatSize } from "../format";
import { Card } from "../components/card";
import { AdviceRow } from "../components/advice-row";
import { Icon } from "../components/icon";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { Chart } from "./chart";
import { HistoriesCard, SpaceCard } from "./space";

type Status = Schemas["ServerStatus"];
type Problem = Schemas["ServerProblem"];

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

  const dismiss = ({ code }: Problem) =>
    attempt(async () => {
      await api.post("/api/server/problems/{code}/dismiss", { params: { code } });
      await refetch();
    });

  return (
    <Show when={health.latest?.status}>
      {(status) => (
        <>
          <HealthSummary status={status()} onDismiss={dismiss} />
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
  const isInconclusive = !last.complete && last.damaged_files === 0;
  return `${checked} · ${isInconclusive ? texts().incomplete : texts().damaged(last.damaged_files)}`;
}

function HealthSummary(props: { status: Status; onDismiss: (problem: Problem) => void }) {
  const count = () => props.status.problems.length;
  let heading!: HTMLHeadingElement;

  function dismiss(problem: Problem) {
    // The button is about to disappear, or to belong to the next problem.
    heading.focus();
    props.onDismiss(problem);
  }

  return (
    <section class="card health-summary" classList={{ "has-problems": count() > 0 }}>
      <header aria-live="polite">
        <Icon name={count() > 0 ? "warning" : "check"} />
        <h2 class="grow" tabindex="-1" ref={heading}>
          {count() > 0 ? texts().unhealthy(count()) : texts().healthy}
        </h2>
        <small class="desktop-only">{texts().since(formatDateTime(props.status.started_at))}</small>
      </header>
      <ul>
        {/* Every poll returns new objects, so `For` would replace the rows and lose the focus. */}
        <Index each={props.status.problems}>
          {(problem) => (
            <ProblemRow problem={problem()} status={props.status} onDismiss={() => dismiss(problem())} />
          )}
        </Index>
        <For each={props.status.missing_decoders}>
          {(name) => <AdviceRow text={featureTexts().admin.missingDecoder(name)} />}
        </For>
      </ul>
    </section>
  );
}

function ProblemRow(props: { problem: Problem; status: Status; onDismiss: () => void }) {
  const text = () => {
    const [title, advice] = featureTexts().admin.problems[props.problem.code];
    return [title, advice.split("`larder ").join(`\`${props.status.command_prefix} `)];
  };
  return (
    <AdviceRow text={text()}>
      <Show when={props.problem.detail}>
        <p class="muted" lang="en">
          {props.problem.detail}
        </p>
      </Show>
      <Show when={props.problem.code === "damaged_files"}>
        <For each={props.status.damaged}>{(path) => <p class="muted">{path}</p>}</For>
      </Show>
      <div class="problem-footer">
        <small class="muted">{texts().problemSince(formatDateTime(props.problem.since))}</small>
        <Show when={props.problem.can_dismiss}>
          <button
            class="btn"
            aria-label={`${texts().dismiss}: ${text()[0]}`}
            onClick={() => props.onDismiss()}
          >
            {texts().dismiss}
          </button>
        </Show>
      </div>
    </AdviceRow>
  );
}

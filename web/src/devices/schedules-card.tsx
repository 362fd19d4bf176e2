// The schedules on which a device syncs its ordinary local folders.

import { For, createResource } from "solid-js";
import { api } from "../api/client";
import type { Schedule } from "../api/types";
import { formatDateTime } from "../format";
import { Card } from "../components/card";
import { openDialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { openMenu } from "../components/menu";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { NewScheduleDialog } from "./new-schedule";
import { weekdayName } from "./weekdays";

const texts = () => featureTexts().devices.schedulesCard;

export function SchedulesCard(props: { device: string }) {
  const [schedules, { refetch }] = createResource(async () => {
    const query = { limit: 1000 };
    const all = await api.get("/api/schedules", { query });
    return all.items.filter((schedule) => schedule.device_id === props.device);
  });

  function add() {
    openDialog((close) => (
      <NewScheduleDialog device={props.device} onClose={close} onAdded={() => void refetch()} />
    ));
  }

  return (
    <Card
      title={texts().title}
      note={texts().note}
      action={
        <button class="btn" onClick={add}>
          <Icon name="add" />
          {texts().add}
        </button>
      }
    >
      <For each={schedules.latest} fallback={<li class="muted">{schedules.loading ? "" : texts().none}</li>}>
        {(schedule) => <ScheduleRow schedule={schedule} onChange={() => void refetch()} />}
      </For>
    </Card>
  );
}

function ScheduleRow(props: { schedule: Schedule; onChange: () => void }) {
  const params = () => ({ id: props.schedule.id });
  const change = (request: Promise<unknown>) =>
    attempt(async () => {
      await request;
      props.onChange();
    });
  const runNow = () => change(api.post("/api/schedules/{id}/runs", { params: params() }));
  const remove = () => change(api.delete("/api/schedules/{id}", { params: params() }));
  const toggle = () =>
    change(
      api.patch("/api/schedules/{id}", { params: params(), body: { enabled: !props.schedule.enabled } }),
    );
  const commands = () => [
    { name: texts().run, icon: "play" as const, run: runNow },
    { name: texts().remove, icon: "trash" as const, isDangerous: true, run: remove },
  ];
  const paths = () => `${props.schedule.local_path} ⇄ ${props.schedule.remote_path}`;
  return (
    <li>
      <span class="grow">
        <span class="strong">{paths()}</span>
        <br />
        <small class="muted">
          {[describeTiming(props.schedule), describeStatus(props.schedule)].filter(Boolean).join(" · ")}
        </small>
      </span>
      <button
        class="switch"
        role="switch"
        aria-checked={props.schedule.enabled}
        aria-label={`${texts().enabled}: ${paths()}`}
        onClick={toggle}
      />
      <button
        class="btn icon"
        aria-label={`${texts().more}: ${paths()}`}
        onClick={(event) => openMenu(event, texts().more, commands())}
      >
        <Icon name="more" />
      </button>
    </li>
  );
}

function describeTiming(schedule: Schedule): string {
  const time = `${schedule.time_of_day} (${schedule.time_zone})`;
  if (schedule.schedule_type === "weekly") return texts().weekly(weekdayName(schedule.day_of_week!), time);
  if (schedule.schedule_type === "monthly") return texts().monthly(schedule.day_of_month!, time);
  return schedule.schedule_type === "daily" ? texts().daily(time) : texts().changed;
}

function describeStatus({ running, last_result, last_run_at }: Schedule): string | undefined {
  if (running) return texts().runs;
  if (last_result?.error) return texts().failed(last_result.error);
  return last_run_at ? texts().ran(formatDateTime(last_run_at)) : undefined;
}

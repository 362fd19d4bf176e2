// A device's ordinary local folders: those that it reports, and those that have a schedule.

import { Index, Show, createResource } from "solid-js";
import { api } from "../api/client";
import type { Device, DeviceFolder, Schedule } from "../api/types";
import { formatDateTime } from "../format";
import { Card } from "../components/card";
import { openDialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { openMenu, type Command } from "../components/menu";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { sendDeviceCommand } from "./devices";
import { NewScheduleDialog } from "./new-schedule";
import { weekdayName } from "./weekdays";

const texts = () => featureTexts().devices.schedulesCard;

const STATE_CLASSES: Record<string, string> = {
  up_to_date: "good",
  failed: "attention",
  unapproved: "attention",
  stopped: "attention",
  never_ran: "attention",
};

interface CardProps {
  device: string;
  state: Device["state"];
}

/** At least one of the two is set. */
interface Row {
  folder?: DeviceFolder;
  schedule?: Schedule;
}

export function SchedulesCard(props: CardProps) {
  const [schedules, { refetch }] = createResource(async () => {
    const query = { limit: 1000 };
    const all = await api.get("/api/schedules", { query });
    return all.items.filter((schedule) => schedule.device_id === props.device);
  });

  const emptyText = () => (props.state ? texts().none : texts().offline);

  function rows(): Row[] {
    const folders = props.state?.folders ?? [];
    const scheduled = (schedules.latest ?? []).map((schedule) => ({
      schedule,
      folder: folders.find((folder) => folder.schedule_id === schedule.id),
    }));
    const others = folders.filter((folder) => !scheduled.some((row) => row.folder === folder));
    return [...others.map((folder) => ({ folder })), ...scheduled];
  }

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
      <Index each={rows()} fallback={<li class="muted">{schedules.loading ? "" : emptyText()}</li>}>
        {(row) => (
          <FolderRow {...row()} device={props.device} state={props.state} onChange={() => void refetch()} />
        )}
      </Index>
    </Card>
  );
}

function FolderRow(props: CardProps & Row & { onChange: () => void }) {
  const source = () => props.folder ?? props.schedule!;
  const paths = () => `${source().local_path} ⇄ ${source().remote_path}`;
  const change = (request: Promise<unknown>) =>
    attempt(async () => {
      await request;
      props.onChange();
    });

  function commands() {
    const list: Command[] = [];
    if (props.folder && props.folder.state !== "unapproved") {
      const path = props.folder.local_path;
      const isPaused = props.state?.transfers.paused.some((paused) => paused.path === path);
      const action = isPaused ? "resume" : "pause";
      const target = { kind: "local" as const, path: path.replaceAll("%", "%25") };
      const run = () => attempt(() => sendDeviceCommand(props.device, { action, target }));
      list.push({ name: featureTexts().devices.devicePage[action], icon: isPaused ? "play" : "pause", run });
    }
    if (props.schedule) {
      const params = { id: props.schedule.id };
      const enabled = !props.schedule.enabled;
      const runNow = () => change(api.post("/api/schedules/{id}/runs", { params }));
      const toggle = () => change(api.patch("/api/schedules/{id}", { params, body: { enabled } }));
      const remove = () => change(api.delete("/api/schedules/{id}", { params }));
      list.push(
        { name: texts().run, icon: "play", run: runNow },
        {
          name: enabled ? texts().enable : texts().disable,
          icon: enabled ? "check" : "offline",
          run: toggle,
        },
        { name: texts().remove, icon: "trash", isDangerous: true, run: remove },
      );
    }
    return list;
  }

  return (
    <li>
      <span class="grow">
        <span class="strong">{paths()}</span>
        <br />
        <span class={`tag ${STATE_CLASSES[stateOf(props)] ?? ""}`}>
          {texts().states[stateOf(props)]}
        </span>{" "}
        <small class="muted">{describe(props)}</small>
        <Show when={mayNeedApproval(props)}>
          <br />
          <small>
            {texts().approve} <code>larder folders approve {props.schedule!.id}</code>
          </small>
        </Show>
      </span>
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

/** Returns the state that the device reports. Without a report, there is no good news. */
function stateOf({ folder, schedule }: Row) {
  if (schedule?.enabled === false) return "disabled";
  if (folder) return folder.state;
  if (schedule?.last_result?.error) return "failed";
  return schedule?.last_run_at ? "unknown" : "never_ran";
}

function mayNeedApproval(row: Row) {
  return row.schedule && stateOf(row) === (row.folder ? "unapproved" : "never_ran");
}

function describe({ folder, schedule }: Row): string {
  const reason = folder ? folder.reason : schedule?.last_result?.error;
  const lastRun = schedule?.last_run_at && texts().ran(formatDateTime(schedule.last_run_at));
  return [schedule && describeTiming(schedule), reason ?? lastRun].filter(Boolean).join(" · ");
}

function describeTiming(schedule: Schedule): string {
  const time = `${schedule.time_of_day} (${schedule.time_zone})`;
  if (schedule.schedule_type === "weekly") return texts().weekly(weekdayName(schedule.day_of_week!), time);
  if (schedule.schedule_type === "monthly") return texts().monthly(schedule.day_of_month!, time);
  return schedule.schedule_type === "daily" ? texts().daily(time) : texts().changed;
}

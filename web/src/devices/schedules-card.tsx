// When a device synchronises ordinary folders of its own.

import { For, createResource } from "solid-js";
import { call } from "../api/call";
import type { Page, Schedule } from "../api/types";
import { moment } from "../format";
import { Card } from "../parts/card";
import { openDialog } from "../parts/dialog";
import { Icon } from "../parts/icon";
import { openMenu } from "../parts/menu";
import { attempt } from "../parts/messages";
import { words } from "../words";
import { NewSchedule } from "./new-schedule";
import { weekday } from "./weekdays";

const texts = words({
  en: {
    title: "Synchronised folders",
    note: "Ordinary folders of this device that it keeps equal with folders here.",
    none: "None yet.",
    add: "Add",
    daily: (time: string) => `Every day at ${time}`,
    weekly: (day: string, time: string) => `Every ${day} at ${time}`,
    monthly: (day: number, time: string) =>
      day < 0 ? `On the last day of each month at ${time}` : `On day ${day} of each month at ${time}`,
    changed: "After each change",
    failed: (why: string) => `The last run failed: ${why}`,
    ran: (time: string) => `Last run: ${time}`,
    runs: "Runs now",
    enabled: "On",
    more: "Commands",
    run: "Run now",
    remove: "Remove",
  },
  de: {
    title: "Synchronisierte Ordner",
    note: "Gewöhnliche Ordner dieses Geräts, die es mit Ordnern hier gleich hält.",
    none: "Noch keine.",
    add: "Hinzufügen",
    daily: (time) => `Jeden Tag um ${time}`,
    weekly: (day, time) => `Jeden ${day} um ${time}`,
    monthly: (day, time) =>
      day < 0 ? `Am letzten Tag jedes Monats um ${time}` : `Am ${day}. jedes Monats um ${time}`,
    changed: "Nach jeder Änderung",
    failed: (why) => `Der letzte Lauf ist gescheitert: ${why}`,
    ran: (time) => `Letzter Lauf: ${time}`,
    runs: "Läuft gerade",
    enabled: "An",
    more: "Befehle",
    run: "Jetzt ausführen",
    remove: "Entfernen",
  },
});

export function SchedulesCard(props: { device: string }) {
  const [schedules, { refetch }] = createResource(async () => {
    const query = { limit: 1000 };
    const all = await call<Page<Schedule>>("GET", "/api/schedules", { query });
    return all.items.filter((schedule) => schedule.device_id === props.device);
  });

  function add() {
    openDialog((close) => (
      <NewSchedule device={props.device} onClose={close} onAdded={() => void refetch()} />
    ));
  }

  return (
    <Card
      title={texts().title}
      note={texts().note}
      side={
        <button class="btn" onClick={add}>
          <Icon name="add" />
          {texts().add}
        </button>
      }
    >
      <For each={schedules.latest} fallback={<li class="dim">{schedules.loading ? "" : texts().none}</li>}>
        {(schedule) => <ScheduleRow schedule={schedule} onChange={() => void refetch()} />}
      </For>
    </Card>
  );
}

function ScheduleRow(props: { schedule: Schedule; onChange: () => void }) {
  const send = (method: string, below = "", body?: object) =>
    attempt(async () => {
      await call(method, `/api/schedules/${props.schedule.id}${below}`, { body });
      props.onChange();
    });
  const commands = () => [
    { name: texts().run, icon: "play" as const, run: () => send("POST", "/runs") },
    { name: texts().remove, icon: "trash" as const, isDangerous: true, run: () => send("DELETE") },
  ];
  const places = () => `${props.schedule.local_path} ⇄ ${props.schedule.remote_path}`;
  return (
    <li>
      <span class="grow">
        <span class="strong">{places()}</span>
        <br />
        <small class="dim">
          {[times(props.schedule), state(props.schedule)].filter(Boolean).join(" · ")}
        </small>
      </span>
      <button
        class="switch"
        role="switch"
        aria-checked={props.schedule.enabled}
        aria-label={`${texts().enabled}: ${places()}`}
        onClick={() => send("PATCH", "", { enabled: !props.schedule.enabled })}
      />
      <button
        class="btn icon"
        aria-label={`${texts().more}: ${places()}`}
        onClick={(event) => openMenu(event, texts().more, commands())}
      >
        <Icon name="more" />
      </button>
    </li>
  );
}

function times(schedule: Schedule): string {
  const time = `${schedule.time_of_day} (${schedule.time_zone})`;
  if (schedule.schedule_type === "weekly") return texts().weekly(weekday(schedule.day_of_week!), time);
  if (schedule.schedule_type === "monthly") return texts().monthly(schedule.day_of_month!, time);
  return schedule.schedule_type === "daily" ? texts().daily(time) : texts().changed;
}

function state({ running, last_result, last_run_at }: Schedule): string | undefined {
  if (running) return texts().runs;
  if (last_result?.error) return texts().failed(last_result.error);
  return last_run_at ? texts().ran(moment(last_run_at)) : undefined;
}

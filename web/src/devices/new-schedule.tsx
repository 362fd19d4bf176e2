import { Show, createSignal } from "solid-js";
import { call } from "../api/call";
import type { Schedule } from "../api/types";
import { Copied } from "../parts/copied";
import { Dialog } from "../parts/dialog";
import { Field } from "../parts/field";
import { Form } from "../parts/form";
import { Pick } from "../parts/pick";
import { projects } from "../frame/projects";
import { words } from "../words";
import { weekday, weekdays } from "./weekdays";

const texts = words({
  en: {
    title: "Synchronise a folder",
    project: "Project",
    folder: "Folder here, empty for all of it",
    local: "Folder on the device",
    often: "How often",
    daily: "Every day",
    weekly: "Once a week",
    on_change: "After each change",
    day: "Day",
    time: "Time",
    deletions: "Delete on one side what was deleted on the other one",
    add: "Synchronise",
    allow: "Now allow it on the device, because a stolen password must not reach its folders. Run there:",
    allowCommand: "command",
    runs: "It runs while you are logged in there, once this has started it:",
  },
  de: {
    title: "Ordner synchronisieren",
    project: "Projekt",
    folder: "Ordner hier, leer für alles",
    local: "Ordner auf dem Gerät",
    often: "Wie oft",
    daily: "Jeden Tag",
    weekly: "Einmal in der Woche",
    on_change: "Nach jeder Änderung",
    day: "Tag",
    time: "Uhrzeit",
    deletions: "Auf einer Seite löschen, was auf der anderen gelöscht wurde",
    add: "Synchronisieren",
    allow: "Erlaube es jetzt auf dem Gerät, damit niemand sonst dessen Ordner benutzt. Führe dort aus:",
    allowCommand: "Befehl",
    runs: "Es läuft, solange du dort angemeldet bist, wenn das einmal lief:",
  },
});

type Often = "daily" | "weekly" | "on_change";

export function NewSchedule(props: { device: string; onClose: () => void; onAdded: () => void }) {
  const [project, setProject] = createSignal(projects()[0]?.name ?? "");
  const [often, setOften] = createSignal<Often>("daily");
  const [day, setDay] = createSignal("sunday");
  /** The id of the schedule once it is made. */
  const [made, setMade] = createSignal<string>();

  async function add(field: (name: string) => string) {
    const body = {
      schedule_type: often(),
      device_id: props.device,
      local_path: field("local"),
      remote_path: [project(), field("folder")].filter(Boolean).join("/"),
      time_of_day: often() === "on_change" ? undefined : field("time"),
      day_of_week: often() === "weekly" ? day() : undefined,
      time_zone: Intl.DateTimeFormat().resolvedOptions().timeZone,
      sync_deletions: field("deletions") === "on",
    };
    setMade((await call<Schedule>("POST", "/api/schedules", { body })).id);
    props.onAdded();
  }

  return (
    <Dialog title={texts().title} onClose={props.onClose}>
      <Show when={made()}>
        <p>{texts().allow}</p>
        <Copied label={texts().allowCommand} text={`larder admin schedule allow ${made()}`} />
        <p>{texts().runs}</p>
        <Copied label={texts().allowCommand} text="systemctl --user enable --now larder-schedules" />
      </Show>
      <Show when={!made()}>
        <Form button={texts().add} onSend={add}>
          <Field label={texts().local} name="local" value="~/" required autofocus autocomplete="off" />
          <div class="row">
            <span class="grow">{texts().project}</span>
            <Pick
              label={texts().project}
              value={project()}
              options={projects().map(({ name }) => [name, name] as const)}
              onPick={setProject}
            />
          </div>
          <Field label={texts().folder} name="folder" autocomplete="off" />
          <div class="row">
            <span class="grow">{texts().often}</span>
            <Pick
              label={texts().often}
              value={often()}
              options={(["daily", "weekly", "on_change"] as const).map((one) => [one, texts()[one]] as const)}
              onPick={setOften}
            />
          </div>
          <Show when={often() === "weekly"}>
            <div class="row">
              <span class="grow">{texts().day}</span>
              <Pick
                label={texts().day}
                value={day()}
                options={weekdays.map((one) => [one, weekday(one)] as const)}
                onPick={setDay}
              />
            </div>
          </Show>
          <Show when={often() !== "on_change"}>
            <Field label={texts().time} name="time" type="time" value="02:00" required />
          </Show>
          <label class="row">
            <input type="checkbox" name="deletions" />
            {texts().deletions}
          </label>
        </Form>
      </Show>
    </Dialog>
  );
}

import { Show, createSignal } from "solid-js";
import { api } from "../api/client";
import { CopyField } from "../components/copy-field";
import { Dialog } from "../components/dialog";
import { Field } from "../components/field";
import { Form } from "../components/form";
import { Select } from "../components/select";
import { projects } from "../layout/projects";
import { featureTexts } from "../i18n/features";
import { weekdayName, WEEKDAYS } from "./weekdays";

const texts = () => featureTexts().devices.newSchedule;

type Frequency = "daily" | "weekly" | "on_change";

export function NewScheduleDialog(props: { device: string; onClose: () => void; onAdded: () => void }) {
  const [project, setProject] = createSignal(projects()[0]?.name ?? "");
  const [frequency, setFrequency] = createSignal<Frequency>("on_change");
  const [day, setDay] = createSignal("sunday");
  /** The ID of the schedule, once it has been created. */
  const [createdId, setCreatedId] = createSignal<string>();

  async function add(field: (name: string) => string) {
    const body = {
      schedule_type: frequency(),
      device_id: props.device,
      local_path: field("local"),
      remote_path: [project(), ...field("folder").split("/")].filter(Boolean).join("/"),
      time_of_day: frequency() === "on_change" ? undefined : field("time"),
      day_of_week: frequency() === "weekly" ? day() : undefined,
      time_zone: Intl.DateTimeFormat().resolvedOptions().timeZone,
      sync_deletions: field("deletions") === "on",
    };
    setCreatedId((await api.post("/api/schedules", { body })).id);
    props.onAdded();
  }

  return (
    <Dialog title={texts().title} onClose={props.onClose}>
      <Show when={createdId()}>
        <p>{texts().allow}</p>
        <CopyField label={texts().allowCommand} text={`larder folders approve ${createdId()}`} />
      </Show>
      <Show when={!createdId()}>
        <Form submitLabel={texts().add} onSubmit={add}>
          <Field
            label={texts().local}
            name="local"
            placeholder="~/Documents"
            required
            autofocus
            autocomplete="off"
          />
          <div class="row">
            <span class="grow">{texts().project}</span>
            <Select
              label={texts().project}
              value={project()}
              options={projects().map(({ name }) => [name, name] as const)}
              onChange={setProject}
            />
          </div>
          <Field label={texts().folder} name="folder" required autocomplete="off" />
          <div class="row">
            <span class="grow">{texts().frequency}</span>
            <Select
              label={texts().frequency}
              value={frequency()}
              options={(["on_change", "daily", "weekly"] as const).map(
                (value) => [value, texts()[value]] as const,
              )}
              onChange={setFrequency}
            />
          </div>
          <Show when={frequency() === "weekly"}>
            <div class="row">
              <span class="grow">{texts().day}</span>
              <Select
                label={texts().day}
                value={day()}
                options={WEEKDAYS.map((value) => [value, weekdayName(value)] as const)}
                onChange={setDay}
              />
            </div>
          </Show>
          <Show when={frequency() !== "on_change"}>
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

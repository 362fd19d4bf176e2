// The settings that a project's owners can change: how long history is kept, and who may be peers.

import { Show, createSignal, untrack } from "solid-js";
import { api } from "../api/client";
import type { Project } from "../api/types";
import { formatFutureDate } from "../format";
import { loadProjects } from "../layout/projects";
import { Dialog } from "../components/dialog";
import { Field } from "../components/field";
import { Form } from "../components/form";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().people.projectSettings;

export function ProjectSettings(props: { project: Project; onClose: () => void }) {
  const [allowsPeers, setAllowsPeers] = createSignal(untrack(() => props.project.member_peers ?? false));

  async function save(field: (name: string) => string) {
    await api.patch("/api/projects/{project}", {
      params: { project: props.project.id },
      body: { history_days: retentionDays(field), member_peers: allowsPeers() },
    });
    await loadProjects();
    props.onClose();
  }

  return (
    <Dialog title={texts().title(props.project.name)} onClose={props.onClose}>
      <Form submitLabel={texts().save} onSubmit={save}>
        <RetentionField project={props.project} />
        <div class="row">
          <span class="grow">
            {texts().peers}
            <br />
            <small class="muted">{texts().peersNote}</small>
          </span>
          <button
            type="button"
            class="switch"
            role="switch"
            aria-checked={allowsPeers()}
            aria-label={texts().peers}
            onClick={() => setAllowsPeers(!allowsPeers())}
          />
        </div>
      </Form>
    </Dialog>
  );
}

/** A form field for a project's retention period. Read its value with `retentionDays`. */
export function RetentionField(props: { project: Project }) {
  return (
    <>
      <Field
        label={texts().days}
        name="days"
        type="number"
        min="0"
        value={props.project.history_days ?? ""}
      />
      <small class="muted">
        <Show when={props.project.history_purged_at} fallback={texts().daysNote}>
          {(time) => <>{texts().pending(formatFutureDate(time()))}</>}
        </Show>
      </small>
    </>
  );
}

/** Returns the number of days in a form's `RetentionField`, or null for the server's default. */
export function retentionDays(field: (name: string) => string): number | null {
  return field("days") ? Number(field("days")) : null;
}

import { For, Show } from "solid-js";
import { api } from "../api/client";
import type { Project } from "../api/types";
import { formatSize, formatFutureDate } from "../format";
import { loadProjects } from "../layout/projects";
import { Card } from "../components/card";
import { Dialog, openDialog } from "../components/dialog";
import { Field } from "../components/field";
import { Form } from "../components/form";
import { Icon } from "../components/icon";
import { attempt, showToast } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { RetentionField, retentionDays } from "../people/project-settings";
import { parseGigabytes, GIGABYTE } from "./people-dialogs";

const texts = () => featureTexts().admin.projects;

export function ProjectsCard(props: { projects: Project[]; onChanged: () => void }) {
  return (
    <Card title={texts().title}>
      <For each={props.projects}>
        {(project) => <ProjectRow project={project} onChanged={props.onChanged} />}
      </For>
    </Card>
  );
}

function ProjectRow(props: { project: Project; onChanged: () => void }) {
  const details = () => {
    const { used, quota, members, payer } = props.project;
    const space = texts().used(formatSize(used), quota ? formatSize(quota) : undefined);
    return [space, texts().members(members), payer && texts().pays(payer)].filter(Boolean).join(" · ");
  };

  function restore() {
    attempt(async () => {
      await api.post("/api/projects/{project}/restore", { params: { project: props.project.id } });
      props.onChanged();
      await loadProjects();
      showToast(texts().restored(props.project.name));
    });
  }

  return (
    <li>
      <Icon name="folder" class="kind-folder" />
      <span class="grow">
        <span class="strong">{props.project.name}</span>
        <br />
        <small class="muted">
          {props.project.purged_at ? texts().purged(formatFutureDate(props.project.purged_at)) : details()}
        </small>
      </span>
      <Show
        when={props.project.purged_at}
        fallback={
          <button
            class="btn icon"
            aria-label={texts().space(props.project.name)}
            onClick={() => openDialog((close) => <ProjectStorage {...props} onClose={close} />)}
          >
            <Icon name="settings" />
          </button>
        }
      >
        <Show when={!props.project.in_place}>
          <button class="btn" onClick={restore}>
            {texts().restore}
          </button>
        </Show>
      </Show>
    </li>
  );
}

function ProjectStorage(props: { project: Project; onChanged: () => void; onClose: () => void }) {
  async function save(field: (name: string) => string) {
    await api.patch("/api/projects/{project}", {
      params: { project: props.project.id },
      body: { quota: parseGigabytes(field("quota")), history_days: retentionDays(field) },
    });
    await loadProjects();
    props.onChanged();
    props.onClose();
  }
  return (
    <Dialog title={texts().space(props.project.name)} onClose={props.onClose}>
      <Form submitLabel={texts().save} onSubmit={save}>
        <Field
          label={texts().quota}
          name="quota"
          type="number"
          min="0"
          step="any"
          value={props.project.quota ? props.project.quota / GIGABYTE : ""}
          autofocus
        />
        <RetentionField project={props.project} />
      </Form>
    </Dialog>
  );
}

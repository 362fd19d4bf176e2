import { For, Show } from "solid-js";
import { call, ofProject } from "../api/call";
import type { Project } from "../api/types";
import { number, size, until } from "../format";
import { loadProjects } from "../frame/projects";
import { Card } from "../parts/card";
import { Dialog, openDialog } from "../parts/dialog";
import { Field } from "../parts/field";
import { Form } from "../parts/form";
import { Icon } from "../parts/icon";
import { attempt, report } from "../parts/messages";
import { words } from "../words";
import { bytesOf, gigabyte } from "./people-dialogs";

const texts = words({
  en: {
    title: "Projects",
    members: (n: number) => (n === 1 ? "1 member" : `${number(n)} members`),
    used: (used: string, quota?: string) => (quota ? `${used} of ${quota}` : used),
    pays: (user: string) => `${user} pays`,
    space: (project: string) => `Space of ${project}`,
    quota: "Space in GB, empty for no limit",
    save: "Save",
    purged: (time: string) => `Deleted, gone for good ${time}`,
    restore: "Restore",
    restored: (project: string) => `Restored ${project}`,
  },
  de: {
    title: "Projekte",
    members: (n) => (n === 1 ? "1 Mitglied" : `${number(n)} Mitglieder`),
    used: (used, quota) => (quota ? `${used} von ${quota}` : used),
    pays: (user) => `${user} zahlt`,
    space: (project) => `Platz von ${project}`,
    quota: "Platz in GB, leer ohne Grenze",
    save: "Speichern",
    purged: (time) => `Gelöscht, endgültig weg ${time}`,
    restore: "Wiederherstellen",
    restored: (project) => `${project} wiederhergestellt`,
  },
});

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
  const facts = () => {
    const { used, quota, members, payer } = props.project;
    const space = texts().used(size(used), quota ? size(quota) : undefined);
    return [space, texts().members(members), payer && texts().pays(payer)].filter(Boolean).join(" · ");
  };

  function restore() {
    attempt(async () => {
      await call("POST", ofProject(props.project.id, "restore"));
      props.onChanged();
      await loadProjects();
      report(texts().restored(props.project.name));
    });
  }

  return (
    <li>
      <Icon name="folder" class="kind-folder" />
      <span class="grow">
        <span class="strong">{props.project.name}</span>
        <br />
        <small class="dim">
          {props.project.purged_at ? texts().purged(until(props.project.purged_at)) : facts()}
        </small>
      </span>
      <Show
        when={props.project.purged_at}
        fallback={
          <button
            class="btn icon"
            aria-label={texts().space(props.project.name)}
            onClick={() => openDialog((close) => <ProjectQuota {...props} onClose={close} />)}
          >
            <Icon name="settings" />
          </button>
        }
      >
        <button class="btn" onClick={restore}>
          {texts().restore}
        </button>
      </Show>
    </li>
  );
}

function ProjectQuota(props: { project: Project; onChanged: () => void; onClose: () => void }) {
  async function save(field: (name: string) => string) {
    await call("PATCH", ofProject(props.project.id), { body: { quota: bytesOf(field("quota")) } });
    props.onChanged();
    props.onClose();
  }
  return (
    <Dialog title={texts().space(props.project.name)} onClose={props.onClose}>
      <Form button={texts().save} onSend={save}>
        <Field
          label={texts().quota}
          name="quota"
          type="number"
          min="0"
          step="any"
          value={props.project.quota ? props.project.quota / gigabyte : ""}
          autofocus
        />
      </Form>
    </Dialog>
  );
}

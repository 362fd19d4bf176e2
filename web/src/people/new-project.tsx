import { createSignal } from "solid-js";
import { go, toFolder } from "../address";
import { call } from "../api/call";
import type { Project } from "../api/types";
import { loadProjects } from "../frame/projects";
import { Dialog } from "../parts/dialog";
import { Field } from "../parts/field";
import { words } from "../words";

const texts = words({
  en: {
    title: "New project",
    what: "A project has its own files and its own members. You can invite people to it.",
    name: "Name",
    make: "Make project",
  },
  de: {
    title: "Neues Projekt",
    what: "Ein Projekt hat eigene Dateien und eigene Mitglieder. Du kannst Leute dazu einladen.",
    name: "Name",
    make: "Projekt anlegen",
  },
});

export function NewProject(props: { onClose: () => void }) {
  const [why, setWhy] = createSignal("");

  async function send(event: SubmitEvent) {
    event.preventDefault();
    const name = String(new FormData(event.target as HTMLFormElement).get("name")).trim();
    try {
      const made = await call<Project>("POST", "/api/projects", { body: { name } });
      await loadProjects();
      props.onClose();
      go(toFolder(made.name, ""));
    } catch (error) {
      setWhy((error as Error).message);
    }
  }

  return (
    <Dialog title={texts().title} onClose={props.onClose}>
      <form class="stack" onSubmit={send}>
        <p class="dim">{texts().what}</p>
        <Field label={texts().name} name="name" required autofocus autocomplete="off" maxlength="100" />
        <p class="bad small" role="alert" hidden={!why()}>
          {why()}
        </p>
        <div class="row end">
          <button class="btn cta">{texts().make}</button>
        </div>
      </form>
    </Dialog>
  );
}

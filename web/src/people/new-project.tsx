import { createSignal } from "solid-js";
import { navigate, folderUrl } from "../router";
import { api } from "../api/client";
import { loadProjects } from "../layout/projects";
import { Dialog } from "../components/dialog";
import { Field } from "../components/field";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().people.newProject;

export function NewProjectDialog(props: { onClose: () => void }) {
  const [errorText, setErrorText] = createSignal("");

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    const name = String(new FormData(event.target as HTMLFormElement).get("name")).trim();
    try {
      const created = await api.post("/api/projects", { body: { name } });
      await loadProjects();
      props.onClose();
      navigate(folderUrl(created.name, ""));
    } catch (error) {
      setErrorText((error as Error).message);
    }
  }

  return (
    <Dialog title={texts().title} onClose={props.onClose}>
      <form class="stack" onSubmit={submit}>
        <p class="muted">{texts().what}</p>
        <Field label={texts().name} name="name" required autofocus autocomplete="off" maxlength="100" />
        <p class="danger small" role="alert" hidden={!errorText()}>
          {errorText()}
        </p>
        <div class="row end">
          <button class="btn cta">{texts().create}</button>
        </div>
      </form>
    </Dialog>
  );
}

import { createSignal } from "solid-js";
import { Dialog } from "../components/dialog";
import { Field } from "../components/field";
import { coreTexts } from "../i18n";
import { createFolderAt } from "./changes";

const texts = () => coreTexts().files.newFolder;

interface NewFolderProps {
  folder: { project: string; path: string };
  /** Called with the path of the new folder. */
  onCreated?: (path: string) => void;
  onClose: () => void;
}

/** Prompts for the name of a new folder, and shows errors inline. */
export function NewFolderDialog(props: NewFolderProps) {
  const [errorText, setErrorText] = createSignal("");

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    const name = String(new FormData(event.target as HTMLFormElement).get("name")).trim();
    try {
      const path = await createFolderAt(props.folder.project, props.folder.path, name);
      props.onCreated?.(path);
      props.onClose();
    } catch (error) {
      setErrorText((error as Error).message);
    }
  }

  return (
    <Dialog title={texts().title} onClose={props.onClose}>
      <form class="stack" onSubmit={submit}>
        <Field label={texts().name} name="name" required autofocus autocomplete="off" />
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

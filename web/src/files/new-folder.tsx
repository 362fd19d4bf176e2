import { createSignal } from "solid-js";
import { Dialog } from "../parts/dialog";
import { Field } from "../parts/field";
import { words } from "../words";
import { makeFolder } from "./changes";

const texts = words({
  en: { title: "New folder", name: "Name", make: "Make folder" },
  de: { title: "Neuer Ordner", name: "Name", make: "Ordner anlegen" },
});

interface NewFolderProps {
  folder: { project: string; path: string };
  /** Learns the path of the new folder. */
  onMade?: (path: string) => void;
  onClose: () => void;
}

/** Asks for the name of a new folder, and says in place what is wrong with it. */
export function NewFolder(props: NewFolderProps) {
  const [why, setWhy] = createSignal("");

  async function send(event: SubmitEvent) {
    event.preventDefault();
    const name = String(new FormData(event.target as HTMLFormElement).get("name")).trim();
    try {
      const path = await makeFolder(props.folder.project, props.folder.path, name);
      props.onMade?.(path);
      props.onClose();
    } catch (error) {
      setWhy((error as Error).message);
    }
  }

  return (
    <Dialog title={texts().title} onClose={props.onClose}>
      <form class="stack" onSubmit={send}>
        <Field label={texts().name} name="name" required autofocus autocomplete="off" />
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

// Asks for the name of a new text file, and opens it.

import { change } from "../files/changes";
import type { FolderAddress } from "../files/folder";
import { inFolder } from "../files/paths";
import { Dialog, openDialog } from "../parts/dialog";
import { Field } from "../parts/field";
import { Form } from "../parts/form";
import { openFile } from "../viewer/opened";
import { words } from "../words";

const texts = words({ en: { make: "Make file" }, de: { make: "Datei anlegen" } });

export function askForText(title: string, folder: FolderAddress) {
  openDialog((close) => {
    async function make(typed: string) {
      const name = typed.includes(".") ? typed : `${typed}.txt`;
      await change(folder.project, [{ op: "add", path: inFolder(folder.path, name), content: "" }]);
      close();
      openFile(name);
    }
    return (
      <Dialog title={title} onClose={close}>
        <Form button={texts().make} onSend={(field) => make(field("name").trim())}>
          <Field label="Name" name="name" pattern="[^\/]+" required autofocus autocomplete="off" />
        </Form>
      </Dialog>
    );
  });
}

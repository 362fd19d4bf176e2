// Prompts for the name of a new text file, then opens it.

import { applyChanges } from "../files/apply-changes";
import { checkName } from "../files/changes";
import type { FolderParams } from "../files/folder";
import { joinPath } from "../files/paths";
import { Dialog, openDialog } from "../components/dialog";
import { Field } from "../components/field";
import { Form } from "../components/form";
import { openFile } from "../viewer/open-file";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().documents.newText;

export function openNewTextDialog(title: string, folder: FolderParams) {
  openDialog((close) => {
    async function create(input: string) {
      const name = checkName(input.includes(".") ? input : `${input}.txt`);
      await applyChanges(folder.project, [{ op: "add", path: joinPath(folder.path, name), content: "" }]);
      close();
      openFile(name);
    }
    return (
      <Dialog title={title} onClose={close}>
        <Form submitLabel={texts().create} onSubmit={(field) => create(field("name").trim())}>
          <Field label={texts().name} name="name" required autofocus autocomplete="off" />
        </Form>
      </Dialog>
    );
  });
}

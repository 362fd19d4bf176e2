import { Dialog, openDialog } from "../components/dialog";
import { Field } from "../components/field";
import { Form } from "../components/form";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().people.renameDialog;

interface RenameOptions {
  title: string;
  note: string;
  name: string;
  maxLength: number;
  save: (name: string) => Promise<void>;
}

/** Asks for the new name of a person or a project. */
export function openRenameDialog({ title, note, name, maxLength, save }: RenameOptions) {
  openDialog((close) => (
    <Dialog title={title} onClose={close}>
      <Form submitLabel={texts().save} onSubmit={(field) => save(field("name").trim()).then(close)}>
        <Field label={texts().name} name="name" value={name} maxlength={maxLength} required autofocus />
        <small class="muted">{note}</small>
      </Form>
    </Dialog>
  ));
}

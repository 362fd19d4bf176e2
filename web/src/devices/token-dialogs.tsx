// Dialogs for renaming and removing a device or an app password.

import type { Token } from "../api/types";
import { Dialog, openDialog } from "../components/dialog";
import { Field } from "../components/field";
import { Form } from "../components/form";
import { showToast } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { EndLinksField, keepsLinks } from "../sharing/end-links-field";
import { removeToken, renameToken } from "./devices";

const texts = () => featureTexts().devices.tokenDialogs;

export function openRenameDialog(token: Token) {
  openDialog((close) => {
    async function submit(field: (name: string) => string) {
      await renameToken(token, field("name").trim());
      close();
    }
    return (
      <Dialog title={texts().rename} onClose={close}>
        <Form submitLabel={texts().rename} onSubmit={submit}>
          <Field label={texts().name} name="name" value={token.name} required autofocus autocomplete="off" />
        </Form>
      </Dialog>
    );
  });
}

/** Asks for confirmation, because revoking is irreversible. Calls `onRemoved` afterward. */
export function openRemoveDialog(token: Token, onRemoved?: () => void) {
  openDialog((close) => {
    async function submit(field: (name: string) => string) {
      await removeToken(token, keepsLinks(field, token.links ?? 0));
      close();
      showToast(texts().removed(token.name));
      onRemoved?.();
    }
    return (
      <Dialog title={texts().remove(token.name)} onClose={close}>
        <Form submitLabel={texts().confirmRemove} onSubmit={submit}>
          <p>{texts()[token.kind]}</p>
          <EndLinksField count={token.links ?? 0} />
        </Form>
      </Dialog>
    );
  });
}

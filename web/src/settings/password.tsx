import { Show, createSignal } from "solid-js";
import { api } from "../api/client";
import { Dialog, openDialog } from "../components/dialog";
import { PasswordField } from "../components/field";
import { Form } from "../components/form";
import { showToast } from "../components/toasts";
import { CredentialFields, withCredentials } from "../session/reauthentication";
import { loadMe } from "../session/session";
import { featureTexts } from "../i18n/features";
import { RemainingAccess, hasRemainingAccess, type Changed } from "./remaining-access";

const MIN_PASSWORD_LENGTH = 8;

const texts = () => featureTexts().settings.password;

export function PasswordRow(props: { onChanged: () => void }) {
  const [changed, setChanged] = createSignal<Changed>();

  function onChanged(result: Changed) {
    setChanged(hasRemainingAccess(result) ? result : undefined);
    props.onChanged();
  }

  return (
    <>
      <li>
        <span class="grow">{texts().title}</span>
        <button
          class="btn"
          aria-label={texts().save}
          onClick={() => openDialog((close) => <ChangePassword onClose={close} onChanged={onChanged} />)}
        >
          {texts().change}
        </button>
      </li>
      <Show when={changed()}>
        {(result) => (
          <li>
            <RemainingAccess changed={result()} />
          </li>
        )}
      </Show>
    </>
  );
}

function ChangePassword(props: { onClose: () => void; onChanged: (result: Changed) => void }) {
  const [newPassword, setNewPassword] = createSignal("");
  const isLongEnough = () => new TextEncoder().encode(newPassword()).length >= MIN_PASSWORD_LENGTH;

  async function change(field: (name: string) => string) {
    const body = { password: newPassword(), revoke_devices: field("devices") === "on" };
    const changed = await api.put("/api/me/password", await withCredentials(field, body));
    await loadMe();
    props.onClose();
    props.onChanged(changed);
    showToast(texts().changed);
  }

  return (
    <Dialog title={texts().save} onClose={props.onClose}>
      <Form submitLabel={texts().save} isDisabled={!isLongEnough()} onSubmit={change}>
        <CredentialFields />
        <PasswordField
          label={texts().next}
          name="next"
          autocomplete="new-password"
          onInput={setNewPassword}
        />
        <small classList={{ ok: isLongEnough(), muted: !isLongEnough() }}>
          {texts().tooShort(MIN_PASSWORD_LENGTH)}
        </small>
        <label class="row">
          <input type="checkbox" name="devices" />
          {texts().devices}
        </label>
        <small class="muted">{texts().ended}</small>
      </Form>
    </Dialog>
  );
}

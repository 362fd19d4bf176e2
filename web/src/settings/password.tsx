import { createSignal } from "solid-js";
import { Dialog, openDialog } from "../parts/dialog";
import { PasswordField } from "../parts/field";
import { Form } from "../parts/form";
import { report } from "../parts/messages";
import { ProofFields, callWithProof } from "../session/proof";
import { loadMe } from "../session/session";
import { words } from "../words";

const lengthMin = 8;

const texts = words({
  en: {
    title: "Password",
    change: "Change",
    next: "New password",
    short: `At least ${lengthMin} characters. Three or four words are good.`,
    devices: "Also remove all devices, app passwords and passkeys",
    save: "Change password",
    ended: "You stay logged in here, and are logged out in all other browsers.",
    changed: (devices: number) =>
      "Changed your password" + (devices ? `. ${devices} devices and app passwords still work.` : ""),
  },
  de: {
    title: "Passwort",
    change: "Ändern",
    next: "Neues Passwort",
    short: `Mindestens ${lengthMin} Zeichen. Drei oder vier Wörter sind gut.`,
    devices: "Auch alle Geräte, App-Passwörter und Passkeys entfernen",
    save: "Passwort ändern",
    ended: "Hier bleibst du angemeldet, in allen anderen Browsern wirst du abgemeldet.",
    changed: (devices) =>
      "Passwort geändert" + (devices ? `. ${devices} Geräte und App-Passwörter gelten weiter.` : ""),
  },
});

export function PasswordRow(props: { onChanged: () => void }) {
  return (
    <li>
      <span class="grow">{texts().title}</span>
      <button
        class="btn"
        aria-label={texts().save}
        onClick={() => openDialog((close) => <ChangePassword onClose={close} onChanged={props.onChanged} />)}
      >
        {texts().change}
      </button>
    </li>
  );
}

function ChangePassword(props: { onClose: () => void; onChanged: () => void }) {
  const [next, setNext] = createSignal("");
  const isEnough = () => new TextEncoder().encode(next()).length >= lengthMin;

  async function change(field: (name: string) => string) {
    const body = { password: next(), end_devices: field("devices") === "on" };
    const changed = await callWithProof<{ devices: number }>("PUT", "/api/me/password", field, body);
    await loadMe();
    props.onClose();
    props.onChanged();
    report(texts().changed(changed.devices));
  }

  return (
    <Dialog title={texts().save} onClose={props.onClose}>
      <Form button={texts().save} isDisabled={!isEnough()} onSend={change}>
        <ProofFields />
        <PasswordField label={texts().next} name="next" autocomplete="new-password" onInput={setNext} />
        <small classList={{ ok: isEnough(), dim: !isEnough() }}>{texts().short}</small>
        <label class="row">
          <input type="checkbox" name="devices" />
          {texts().devices}
        </label>
        <small class="dim">{texts().ended}</small>
      </Form>
    </Dialog>
  );
}

// The questions before an admin adds, changes or removes a user.

import { Show, createSignal, type JSX } from "solid-js";
import { call } from "../api/call";
import type { Role, Schemas, User } from "../api/types";
import { Copied } from "../parts/copied";
import { Dialog } from "../parts/dialog";
import { Field } from "../parts/field";
import { Form } from "../parts/form";
import { report } from "../parts/messages";
import { Pick } from "../parts/pick";
import { roles } from "../people/roles";
import { words } from "../words";
import { changeUser } from "./people";

export const gigabyte = 1_000_000_000;

const texts = words({
  en: {
    add: "Add someone",
    name: "Name",
    quota: "Space in GB, empty for no limit",
    home: "In the project “home”",
    none: "No access",
    addIt: "Add",
    password: (user: string) => `The password of ${user}`,
    sendIt: "Nothing shows it again. Send it in a way that only they can read.",
    passwordOf: "password",
    space: (user: string) => `Space of ${user}`,
    save: "Save",
    newPassword: (user: string) => `New password for ${user}`,
    newNote: "The server makes one. The present one ends, and so do all log-ins in browsers.",
    make: "Make password",
    devices: "Also remove all devices and app passwords",
    remove: (user: string) => `Remove ${user}?`,
    removeNote: "All access ends at once. Files in projects of other owners stay.",
    removeIt: "Remove",
    removed: (user: string) => `Removed ${user}`,
  },
  de: {
    add: "Jemanden hinzufügen",
    name: "Name",
    quota: "Platz in GB, leer ohne Grenze",
    home: "Im Projekt „home“",
    none: "Kein Zugang",
    addIt: "Hinzufügen",
    password: (user) => `Das Passwort von ${user}`,
    sendIt: "Nichts zeigt es noch einmal. Schick es so, dass niemand sonst es liest.",
    passwordOf: "Passwort",
    space: (user) => `Platz von ${user}`,
    save: "Speichern",
    newPassword: (user) => `Neues Passwort für ${user}`,
    newNote: "Der Server macht eines. Das jetzige endet, und alle Anmeldungen in Browsern auch.",
    make: "Passwort machen",
    devices: "Auch alle Geräte und App-Passwörter entfernen",
    remove: (user) => `${user} entfernen?`,
    removeNote: "Jeder Zugang endet sofort. Dateien in Projekten anderer Besitzer bleiben.",
    removeIt: "Entfernen",
    removed: (user) => `${user} entfernt`,
  },
});

interface DialogProps {
  onClose: () => void;
  onChanged: () => void;
}

/** Returns the bytes of a field with gigabytes; null if it is empty. */
export function bytesOf(text: string): number | null {
  return text ? Math.round(Number(text) * gigabyte) : null;
}

export function NewUser(props: DialogProps) {
  const [role, setRole] = createSignal<Role | "none">("editor");
  const [made, setMade] = createSignal<Schemas["AddedUser"]>();

  async function add(field: (name: string) => string) {
    const body = {
      name: field("name").trim(),
      quota: bytesOf(field("quota")),
      role: role() === "none" ? null : role(),
    };
    setMade(await call<Schemas["AddedUser"]>("POST", "/api/users", { body }));
    props.onChanged();
  }

  return (
    <Dialog title={texts().add} onClose={props.onClose}>
      <Show when={made()} fallback={<Form button={texts().addIt} onSend={add} children={fields()} />}>
        {(made) => <OnlyNow user={made().name} password={made().password!} />}
      </Show>
    </Dialog>
  );

  function fields(): JSX.Element {
    return (
      <>
        <Field label={texts().name} name="name" required autofocus autocomplete="off" maxlength="64" />
        <Field label={texts().quota} name="quota" type="number" min="0" step="any" />
        <div class="row">
          <span class="grow">{texts().home}</span>
          <Pick
            label={texts().home}
            value={role()}
            options={[...roles(), ["none", texts().none]]}
            onPick={setRole}
          />
        </div>
      </>
    );
  }
}

export function Quota(props: DialogProps & { user: User }) {
  async function save(field: (name: string) => string) {
    await changeUser(props.user, { quota: bytesOf(field("quota")) });
    props.onChanged();
    props.onClose();
  }
  return (
    <Dialog title={texts().space(props.user.name)} onClose={props.onClose}>
      <Form button={texts().save} onSend={save}>
        <Field
          label={texts().quota}
          name="quota"
          type="number"
          min="0"
          step="any"
          value={props.user.quota ? props.user.quota / gigabyte : ""}
          autofocus
        />
      </Form>
    </Dialog>
  );
}

export function NewPassword(props: DialogProps & { user: User }) {
  const [made, setMade] = createSignal<string>();

  async function make(field: (name: string) => string) {
    const password = newPassword();
    await changeUser(props.user, { password, end_tokens: field("devices") === "on" });
    setMade(password);
    props.onChanged();
  }

  return (
    <Dialog title={texts().newPassword(props.user.name)} onClose={props.onClose}>
      <Show when={!made()}>
        <Form button={texts().make} onSend={make}>
          <p>{texts().newNote}</p>
          <label class="row">
            <input type="checkbox" name="devices" />
            {texts().devices}
          </label>
        </Form>
      </Show>
      <Show when={made()}>{(password) => <OnlyNow user={props.user.name} password={password()} />}</Show>
    </Dialog>
  );
}

export function RemoveUser(props: DialogProps & { user: User }) {
  async function remove() {
    await call("DELETE", `/api/users/${encodeURIComponent(props.user.name)}`);
    props.onChanged();
    props.onClose();
    report(texts().removed(props.user.name));
  }
  return (
    <Dialog title={texts().remove(props.user.name)} onClose={props.onClose}>
      <Form button={texts().removeIt} onSend={remove}>
        <p>{texts().removeNote}</p>
      </Form>
    </Dialog>
  );
}

function OnlyNow(props: { user: string; password: string }) {
  return (
    <>
      <p>{texts().password(props.user)}</p>
      <Copied label={texts().passwordOf} text={props.password} />
      <small class="dim">{texts().sendIt}</small>
    </>
  );
}

/** Without letters and digits that look alike. */
const letters = "abcdefghjkmnpqrstuvwxyz23456789_";

/** Returns 20 random letters: 100 bits. */
function newPassword(): string {
  const random = crypto.getRandomValues(new Uint8Array(20));
  return Array.from(random, (byte) => letters[byte % letters.length]).join("");
}

// Dialogs for adding, changing and removing users.

import { Show, createSignal, type JSX } from "solid-js";
import { api } from "../api/client";
import type { Role, Schemas, User } from "../api/types";
import { CopyField } from "../components/copy-field";
import { Dialog } from "../components/dialog";
import { Field } from "../components/field";
import { Form } from "../components/form";
import { showToast } from "../components/toasts";
import { Select } from "../components/select";
import { suggestLogin } from "../people/login-name";
import { roleOptions } from "../people/roles";
import { featureTexts } from "../i18n/features";

export const GIGABYTE = 1_000_000_000;

const texts = () => featureTexts().admin.peopleDialogs;

interface DialogProps {
  onClose: () => void;
  onChanged: () => void;
}

/** Converts an input in gigabytes to bytes. Returns null if the input is empty. */
export function parseGigabytes(text: string): number | null {
  return text ? Math.round(Number(text) * GIGABYTE) : null;
}

export async function changeUser(user: User, body: Schemas["UserChange"]) {
  await api.patch("/api/users/{name}", { params: { name: user.name }, body });
}

export function NewUserDialog(props: DialogProps) {
  const [role, setRole] = createSignal<Role | "none">("editor");
  const [created, setCreated] = createSignal<Schemas["AddedUser"]>();
  const [suggestedLogin, setSuggestedLogin] = createSignal("");

  async function add(field: (name: string) => string) {
    const chosen = role();
    const body = {
      name: field("name").trim(),
      display_name: field("display_name"),
      quota: parseGigabytes(field("quota")),
      role: chosen === "none" ? null : chosen,
    };
    setCreated(await api.post("/api/users", { body }));
    props.onChanged();
  }

  return (
    <Dialog title={texts().add} onClose={props.onClose}>
      <Show
        when={created()}
        fallback={<Form submitLabel={texts().submit} onSubmit={add} children={fields()} />}
      >
        {(created) => <OneTimePassword user={created().name} password={created().password!} />}
      </Show>
    </Dialog>
  );

  function fields(): JSX.Element {
    return (
      <>
        <Field
          label={texts().name}
          name="display_name"
          required
          autofocus
          autocomplete="off"
          maxlength="64"
          onInput={(event) => setSuggestedLogin(suggestLogin(event.currentTarget.value))}
        />
        <Field
          label={texts().login}
          name="name"
          value={suggestedLogin()}
          required
          autocomplete="off"
          autocapitalize="none"
          maxlength="64"
        />
        <Field label={texts().quota} name="quota" type="number" min="0" step="any" />
        <div class="row">
          <span class="grow">{texts().home}</span>
          <Select
            label={texts().home}
            value={role()}
            options={[...roleOptions(), ["none", texts().none]]}
            onChange={setRole}
          />
        </div>
        <small class="muted">{texts().privateNote}</small>
      </>
    );
  }
}

export function QuotaDialog(props: DialogProps & { user: User }) {
  async function save(field: (name: string) => string) {
    await changeUser(props.user, { quota: parseGigabytes(field("quota")) });
    props.onChanged();
    props.onClose();
  }
  return (
    <Dialog title={texts().space(props.user.name)} onClose={props.onClose}>
      <Form submitLabel={texts().save} onSubmit={save}>
        <Field
          label={texts().quota}
          name="quota"
          type="number"
          min="0"
          step="any"
          value={props.user.quota ? props.user.quota / GIGABYTE : ""}
          autofocus
        />
      </Form>
    </Dialog>
  );
}

export function ResetPasswordDialog(props: DialogProps & { user: User }) {
  const [generated, setGenerated] = createSignal<string>();

  async function reset(field: (name: string) => string) {
    const password = generatePassword();
    await changeUser(props.user, { password, revoke_tokens: field("devices") === "on" });
    setGenerated(password);
    props.onChanged();
  }

  return (
    <Dialog title={texts().newPassword(props.user.name)} onClose={props.onClose}>
      <Show when={!generated()}>
        <Form submitLabel={texts().create} onSubmit={reset}>
          <p>{texts().newNote}</p>
          <label class="row">
            <input type="checkbox" name="devices" checked />
            {texts().devices}
          </label>
        </Form>
      </Show>
      <Show when={generated()}>
        {(password) => <OneTimePassword user={props.user.name} password={password()} />}
      </Show>
    </Dialog>
  );
}

export function RemoveUserDialog(props: DialogProps & { user: User }) {
  async function remove() {
    await api.delete("/api/users/{name}", { params: { name: props.user.name } });
    props.onChanged();
    props.onClose();
    showToast(texts().removed(props.user.name));
  }
  return (
    <Dialog title={texts().remove(props.user.name)} onClose={props.onClose}>
      <Form submitLabel={texts().confirmRemove} onSubmit={remove}>
        <p>{texts().removeNote}</p>
      </Form>
    </Dialog>
  );
}

function OneTimePassword(props: { user: string; password: string }) {
  return (
    <>
      <p>{texts().password(props.user)}</p>
      <CopyField label={texts().passwordOf} text={props.password} />
      <small class="muted">{texts().sendHint}</small>
    </>
  );
}

/** Omits letters and digits that look alike. */
const PASSWORD_ALPHABET = "abcdefghjkmnpqrstuvwxyz23456789_";

/** Returns 20 random characters, which is 100 bits. */
function generatePassword(): string {
  const random = crypto.getRandomValues(new Uint8Array(20));
  return Array.from(random, (byte) => PASSWORD_ALPHABET[byte % PASSWORD_ALPHABET.length]).join("");
}

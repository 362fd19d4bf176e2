// The user's passkeys, and whether logging in with the password also requires one.

import { For, Show, createResource, untrack } from "solid-js";
import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { formatRelativeTime } from "../format";
import { Card } from "../components/card";
import { confirm } from "../components/confirm";
import { Dialog, openDialog } from "../components/dialog";
import { Field } from "../components/field";
import { Form } from "../components/form";
import { Icon } from "../components/icon";
import { addPasskey, supportsPasskeys } from "../session/passkeys";
import { CredentialFields, withCredentials } from "../session/reauthentication";
import { loadMe, me } from "../session/session";
import { featureTexts } from "../i18n/features";

type Passkey = Schemas["PasskeyEntry"];

const texts = () => featureTexts().settings.passkeys;

export function PasskeysCard() {
  // Reload whenever the user record changes.
  const [passkeys] = createResource(me, () => api.get("/api/auth/passkeys"));
  const add = (
    <button class="btn" onClick={() => openNameDialog(texts().add, "", addPasskey)}>
      {texts().add}
    </button>
  );
  return (
    <Card title={texts().title} note={texts().note} action={supportsPasskeys() && add}>
      {!supportsPasskeys() && <li class="muted">{texts().unsupported}</li>}
      <For each={passkeys.latest?.items}>{(passkey) => <PasskeyRow passkey={passkey} />}</For>
      <Show when={me()!.passkeys}>
        <li>
          <span class="grow">
            {texts().require}
            <br />
            <small class="muted">{texts().requireNote}</small>
          </span>
          <button
            class="switch"
            role="switch"
            aria-checked={me()!.needs_passkey}
            aria-label={texts().require}
            onClick={() => openRequirePasskeyDialog(!me()!.needs_passkey)}
          />
        </li>
      </Show>
    </Card>
  );
}

function PasskeyRow(props: { passkey: Passkey }) {
  const { id, name, origin, created_at, last_used } = untrack(() => props.passkey);
  const params = { id };
  const rename = () =>
    openNameDialog(texts().rename, name, (name) =>
      api.patch("/api/auth/passkeys/{id}", { params, body: { name } }),
    );
  const remove = () =>
    confirm({
      title: name,
      text: texts().removeWarning,
      confirmLabel: texts().remove,
      isDangerous: true,
      run: () => api.delete("/api/auth/passkeys/{id}", { params }).then(loadMe),
    });
  return (
    <li>
      <Icon name="lock" />
      <span class="grow">
        {name}
        <br />
        <small class="muted">
          {last_used ? texts().used : texts().made} {formatRelativeTime(last_used ?? created_at)}
          {origin !== location.origin && ` · ${texts().only} ${origin}`}
        </small>
      </span>
      <button class="btn icon" aria-label={`${texts().rename}: ${name}`} onClick={rename}>
        <Icon name="pencil" />
      </button>
      <button class="btn icon" aria-label={`${texts().remove}: ${name}`} onClick={remove}>
        <Icon name="close" />
      </button>
    </li>
  );
}

function openNameDialog(title: string, name: string, run: (name: string) => Promise<unknown>) {
  openDialog((close) => (
    <Dialog title={title} onClose={close}>
      <Form submitLabel={title} onSubmit={(field) => run(field("name").trim()).then(loadMe).then(close)}>
        <Field label={texts().name} name="name" value={name} required autofocus autocomplete="off" />
      </Form>
    </Dialog>
  ));
}

function openRequirePasskeyDialog(needed: boolean) {
  openDialog((close) => {
    async function submit(field: (name: string) => string) {
      await api.put("/api/auth/passkey-requirement", await withCredentials(field, { needed }));
      await loadMe();
      close();
    }
    return (
      <Dialog title={texts().require} onClose={close}>
        <Form submitLabel={texts().toggle(needed)} onSubmit={submit}>
          <CredentialFields />
        </Form>
      </Dialog>
    );
  });
}

// The passkeys of the user, and whether the password needs one.

import { For, Show, createResource } from "solid-js";
import { call } from "../api/call";
import type { Page, Schemas } from "../api/types";
import { when } from "../format";
import { Card } from "../parts/card";
import { confirm } from "../parts/confirm";
import { Dialog, openDialog } from "../parts/dialog";
import { Field } from "../parts/field";
import { Form } from "../parts/form";
import { Icon } from "../parts/icon";
import { addPasskey } from "../session/passkeys";
import { ProofFields, callWithProof } from "../session/proof";
import { hasPasskeys, loadMe, me } from "../session/session";
import { words } from "../words";

type Passkey = Schemas["PasskeyEntry"];

const texts = words({
  en: {
    note: "Log in with your finger, face or PIN",
    add: "Add a passkey",
    not: "Browsers offer passkeys only at an address with https:// and a name, not at an IP address.",
    used: "Last used",
    made: "Added",
    only: "only at",
    rename: "Rename",
    remove: "Remove",
    ends: "Browsers that have logged in with it are logged out.",
    need: "The password alone is not enough",
    needNote: "It needs a passkey, too. Programs then use app passwords.",
    turn: (isOn: boolean): string => (isOn ? "Turn on" : "Turn off"),
  },
  de: {
    note: "Mit Finger, Gesicht oder PIN anmelden",
    add: "Passkey hinzufügen",
    not: "Browser bieten Passkeys nur mit https:// und einem Namen an, nicht unter einer IP-Adresse.",
    used: "Zuletzt benutzt:",
    made: "Hinzugefügt:",
    only: "nur unter",
    rename: "Umbenennen",
    remove: "Entfernen",
    ends: "Browser, die sich damit angemeldet haben, werden abgemeldet.",
    need: "Das Passwort allein reicht nicht",
    needNote: "Es braucht auch einen Passkey. Programme benutzen dann App-Passwörter.",
    turn: (isOn) => (isOn ? "Einschalten" : "Ausschalten"),
  },
});

export function PasskeysCard() {
  // Each change of the user loads them again.
  const [passkeys] = createResource(me, () => call<Page<Passkey>>("GET", "/api/auth/passkeys"));
  const add = (
    <button class="btn" onClick={() => askForName(texts().add, "", addPasskey)}>
      {texts().add}
    </button>
  );
  return (
    <Card title="Passkeys" note={texts().note} side={hasPasskeys && add}>
      {!hasPasskeys && <li class="dim">{texts().not}</li>}
      <For each={passkeys.latest?.items}>{(passkey) => <PasskeyRow {...passkey} />}</For>
      <Show when={me()!.passkeys}>
        <li>
          <span class="grow">
            {texts().need}
            <br />
            <small class="dim">{texts().needNote}</small>
          </span>
          <button
            class="switch"
            role="switch"
            aria-checked={me()!.needs_passkey}
            aria-label={texts().need}
            onClick={() => askForNeed(!me()!.needs_passkey)}
          />
        </li>
      </Show>
    </Card>
  );
}

function PasskeyRow({ id, name, origin, made, last_used }: Passkey) {
  const path = `/api/auth/passkeys/${id}`;
  const rename = () => askForName(texts().rename, name, (name) => call("PATCH", path, { body: { name } }));
  const remove = () =>
    confirm({
      title: name,
      text: texts().ends,
      button: texts().remove,
      isDangerous: true,
      run: () => call("DELETE", path).then(loadMe),
    });
  return (
    <li>
      <Icon name="lock" />
      <span class="grow">
        {name}
        <br />
        <small class="dim">
          {last_used ? texts().used : texts().made} {when(last_used ?? made)}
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

function askForName(title: string, name: string, run: (name: string) => Promise<unknown>) {
  openDialog((close) => (
    <Dialog title={title} onClose={close}>
      <Form button={title} onSend={(field) => run(field("name").trim()).then(loadMe).then(close)}>
        <Field label="Name" name="name" value={name} required autofocus autocomplete="off" />
      </Form>
    </Dialog>
  ));
}

function askForNeed(needed: boolean) {
  openDialog((close) => (
    <Dialog title={texts().need} onClose={close}>
      <Form
        button={texts().turn(needed)}
        onSend={(field) =>
          callWithProof("PUT", "/api/auth/passkey-need", field, { needed }).then(loadMe).then(close)
        }
      >
        <ProofFields />
      </Form>
    </Dialog>
  ));
}

// How others get into the room, and who is there.

import { For, Show, createSignal } from "solid-js";
import { base } from "../address";
import { visible } from "../files/paths";
import { Card } from "../parts/card";
import { copy } from "../parts/copy";
import { Dialog, openDialog } from "../parts/dialog";
import { Field } from "../parts/field";
import { Form } from "../parts/form";
import { Icon } from "../parts/icon";
import { openMenu } from "../parts/menu";
import { Face } from "../people/face";
import { me, server } from "../session/session";
import QrCode, { isThisMachine } from "../settings/qr";
import { words } from "../words";
import { chooseCommands, dropTarget } from "./chooser";
import type { Participant } from "./messages";
import { isCreator, rename, room, state } from "./room";

const texts = words({
  en: {
    invite: "Invite others",
    how: (address: string) => `Scan this, or type the code at ${address}`,
    qr: "The link as a QR code",
    link: "Copy link",
    command: "Copy command",
    copied: "Copied",
    share: "Share …",
    local: "This address means this computer. Others need the one that “larder up --listen 0.0.0.0” prints.",
    bare: (host: string) =>
      `Phones may not know the name “${host}”. Open Larder by its IP address to send to one.`,
    here: "Who is here",
    you: "you",
    guest: "guest",
    away: "away",
    sendTo: (name: string) => `Send to ${name}`,
    rename: "Change your name",
    name: "Name",
    save: "Save",
  },
  de: {
    invite: "Andere einladen",
    how: (address) => `Scannen, oder den Code unter ${address} tippen`,
    qr: "Der Link als QR-Code",
    link: "Link kopieren",
    command: "Befehl kopieren",
    copied: "Kopiert",
    share: "Teilen …",
    local:
      "Diese Adresse meint diesen Computer. Andere brauchen die, die „larder up --listen 0.0.0.0“ nennt.",
    bare: (host) =>
      `Telefone kennen den Namen „${host}“ oft nicht. Öffne Larder dafür über seine IP-Adresse.`,
    here: "Wer da ist",
    you: "du",
    guest: "Gast",
    away: "gerade weg",
    sendTo: (name) => `An ${name} senden`,
    rename: "Deinen Namen ändern",
    name: "Name",
    save: "Speichern",
  },
});

export function Invitation() {
  const page = `${server()?.public_url ?? location.origin + base}/rooms`;
  const { hostname } = new URL(page);
  const isBareName = !/[.:]/.test(hostname);
  const code = () => room()!.code;
  const link = () => `${page}/${code().room}#${code().words.join("-")}`;
  return (
    <details class="card invitation" open={isCreator(room()!) || matchMedia("(min-width: 1001px)").matches}>
      <summary class="row">
        <h2 class="card-title grow">{texts().invite}</h2>
        <Icon name="down" small />
      </summary>
      <div class="stack">
        <p class="room-code">
          <b>{code().room}</b>
          <For each={code().words}>
            {(word) => (
              <>
                <i>-</i>
                <span>{word}</span>
              </>
            )}
          </For>
        </p>
        <Show when={isThisMachine(page) || isBareName}>
          <p class="warn small">{isThisMachine(page) ? texts().local : texts().bare(hostname)}</p>
        </Show>
        <QrCode text={link()} label={texts().qr} />
        <p class="dim small">{texts().how(page)}</p>
        <div class="row wrap">
          <CopyButton name={texts().link} text={link()} isMain />
          <CopyButton name={texts().command} text={`larder receive '${link()}'`} />
          <Show when={"share" in navigator}>
            <button class="btn phone" onClick={() => navigator.share({ url: link() }).catch(() => {})}>
              {texts().share}
            </button>
          </Show>
        </div>
        <p class="small dim whole">{link()}</p>
      </div>
    </details>
  );
}

function CopyButton(props: { name: string; text: string; isMain?: boolean }) {
  const [isCopied, setCopied] = createSignal(false);
  return (
    <button
      class="btn"
      classList={{ cta: props.isMain, desk: !props.isMain }}
      onClick={async () => setCopied(await copy(props.text))}
      onBlur={() => setCopied(false)}
    >
      <Icon name={isCopied() ? "check" : "copy"} small />
      <span aria-live="polite">{isCopied() ? texts().copied : props.name}</span>
    </button>
  );
}

export function People() {
  return (
    <Card title={texts().here}>
      <For each={state.participants}>{(one) => <Person who={one} />}</For>
    </Card>
  );
}

function Person(props: { who: Participant }) {
  const id = () => props.who.participant_id;
  const isSelf = () => id() === room()?.self;
  const name = () => visible(props.who.name);
  const sendTo = () => texts().sendTo(name());
  // A name is the participant's own choice, and an account is not.
  const account = () => (props.who.user === props.who.name ? "" : (props.who.user ?? texts().guest));
  const notes = () => [isSelf() ? texts().you : account(), !props.who.online && texts().away];
  return (
    <li data-receiver={isSelf() ? undefined : id()} classList={{ target: dropTarget() === id() }}>
      <Face user={name()} />
      <bdi class="clip">{name()}</bdi>
      <small class="dim grow">{notes().filter(Boolean).join(", ")}</small>
      <Show when={!isSelf()}>
        <button
          class="btn icon"
          aria-label={sendTo()}
          title={sendTo()}
          onClick={(event) => openMenu(event, sendTo(), chooseCommands(id()))}
        >
          <Icon name="send" />
        </button>
      </Show>
      <Show when={isSelf() && !me()}>
        <button class="btn icon" aria-label={texts().rename} onClick={() => askForName(props.who.name)}>
          <Icon name="pencil" />
        </button>
      </Show>
    </li>
  );
}

function askForName(present: string) {
  openDialog((close) => (
    <Dialog title={texts().rename} onClose={close}>
      <Form button={texts().save} onSend={(field) => rename(field("name")).then(close)}>
        <Field label={texts().name} name="name" value={present} maxlength={40} required autofocus />
      </Form>
    </Dialog>
  ));
}

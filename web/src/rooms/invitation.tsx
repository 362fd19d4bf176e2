// The room's code, link and QR code, and its list of participants.

import { For, Show, createSignal } from "solid-js";
import { displayName } from "../files/paths";
import { Card } from "../components/card";
import { copyToClipboard } from "../components/clipboard";
import { Dialog, openDialog } from "../components/dialog";
import { Field } from "../components/field";
import { Form } from "../components/form";
import { Icon } from "../components/icon";
import { openMenu } from "../components/menu";
import { Avatar } from "../people/avatar";
import { me } from "../session/session";
import QrCode from "../settings/qr";
import { featureTexts } from "../i18n/features";
import { serverUrl } from "../sharing/address";
import { AddressWarning } from "../sharing/address-warning";
import { rooms } from "./instance";
import { chooseCommands, dropTarget } from "./chooser";
import type { Participant } from "./messages";

const texts = () => featureTexts().rooms.invitation;

export function Invitation() {
  const { isCreator, room } = rooms().client;
  const page = () => `${serverUrl()}/rooms`;
  const code = () => room()!.code;
  const link = () => `${page()}/${code().room}#${code().words.join("-")}`;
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
        <AddressWarning />
        <QrCode text={link()} label={texts().qr} />
        <p class="muted small">{texts().how(page())}</p>
        <div class="row wrap">
          <CopyButton name={texts().link} text={link()} isMain />
          <CopyButton name={texts().command} text={`larder receive '${link()}'`} />
          <Show when={"share" in navigator}>
            <button class="btn phone-only" onClick={() => navigator.share({ url: link() }).catch(() => {})}>
              {texts().share}
            </button>
          </Show>
        </div>
        <p class="small muted whole">{link()}</p>
      </div>
    </details>
  );
}

function CopyButton(props: { name: string; text: string; isMain?: boolean }) {
  const [isCopied, setCopied] = createSignal(false);
  return (
    <button
      class="btn"
      classList={{ cta: props.isMain, "desktop-only": !props.isMain }}
      onClick={async () => setCopied(await copyToClipboard(props.text))}
      onBlur={() => setCopied(false)}
    >
      <Icon name={isCopied() ? "check" : "copy"} small />
      <span aria-live="polite">{isCopied() ? texts().copied : props.name}</span>
    </button>
  );
}

export function Participants() {
  return (
    <Card title={texts().here}>
      <For each={rooms().client.state.participants}>
        {(participant) => <ParticipantRow participant={participant} />}
      </For>
    </Card>
  );
}

function ParticipantRow(props: { participant: Participant }) {
  const id = () => props.participant.participant_id;
  const isSelf = () => id() === rooms().client.room()?.self;
  const name = () => displayName(props.participant.name);
  const sendTo = () => texts().sendTo(name());
  // Participants choose their display names freely, so also show the account name.
  const account = () =>
    props.participant.user === props.participant.name ? "" : (props.participant.user ?? texts().guest);
  const notes = () => [isSelf() ? texts().you : account(), !props.participant.online && texts().away];
  return (
    <li data-receiver={isSelf() ? undefined : id()} classList={{ target: dropTarget() === id() }}>
      <Avatar user={name()} />
      <bdi class="truncate">{name()}</bdi>
      <small class="muted grow">{notes().filter(Boolean).join(", ")}</small>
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
        <button
          class="btn icon"
          aria-label={texts().rename}
          onClick={() => openRenameDialog(props.participant.name)}
        >
          <Icon name="pencil" />
        </button>
      </Show>
    </li>
  );
}

function openRenameDialog(currentName: string) {
  openDialog((close) => (
    <Dialog title={texts().rename} onClose={close}>
      <Form submitLabel={texts().save} onSubmit={(field) => rooms().client.rename(field("name")).then(close)}>
        <Field label={texts().name} name="name" value={currentName} maxlength={40} required autofocus />
      </Form>
    </Dialog>
  ));
}

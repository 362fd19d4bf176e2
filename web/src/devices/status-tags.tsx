// The state of a device in a few words.

import { Show } from "solid-js";
import type { Device } from "../api/types";
import { number, when } from "../format";
import { Icon, type IconName } from "../parts/icon";
import { words } from "../words";

const texts = words({
  en: {
    online: "Online",
    offline: "Offline",
    seen: (time: string) => `Offline, last seen ${time}`,
    paused: "Paused",
    sent: "Everything is sent",
    unsent: (n: number) => (n === 1 ? "1 change is not sent yet" : `${number(n)} changes are not sent yet`),
    conflicts: (n: number) => `${n === 1 ? "1 file" : `${number(n)} files`} changed in two places`,
  },
  de: {
    online: "Online",
    offline: "Offline",
    seen: (time) => `Offline, zuletzt da: ${time}`,
    paused: "Pausiert",
    sent: "Alles ist gesendet",
    unsent: (n) => `${n === 1 ? "1 Änderung ist" : `${number(n)} Änderungen sind`} noch nicht gesendet`,
    conflicts: (n) => `${n === 1 ? "1 Datei" : `${number(n)} Dateien`} an zwei Orten geändert`,
  },
});

export function StateTags(props: { device: Device }) {
  const offline = () =>
    props.device.last_seen_at ? texts().seen(when(props.device.last_seen_at)) : texts().offline;
  return (
    <span class="row wrap">
      <Show when={props.device.online} fallback={<Tag icon="offline" text={offline()} />}>
        <Tag icon="check" text={texts().online} class="good" />
      </Show>
      <Show when={props.device.state}>
        {(state) => (
          <>
            <Show when={state().paused}>
              <Tag icon="pause" text={texts().paused} class="held" />
            </Show>
            <Show when={state().unsent} fallback={<Tag icon="check" text={texts().sent} class="good" />}>
              <Tag icon="upload" text={texts().unsent(state().unsent)} class="held" />
            </Show>
            <Show when={state().conflicts}>
              <Tag icon="warning" text={texts().conflicts(state().conflicts)} class="held" />
            </Show>
          </>
        )}
      </Show>
    </span>
  );
}

function Tag(props: { icon: IconName; text: string; class?: string }) {
  return (
    <span class={`tag ${props.class ?? ""}`}>
      <Icon name={props.icon} small />
      {props.text}
    </span>
  );
}

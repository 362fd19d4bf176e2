// What uses the files of the user: devices, each with a page of its own, and app passwords.

import { For, Show, onMount } from "solid-js";
import { address, to } from "../address";
import type { Device, Token } from "../api/types";
import { date, exactly, until } from "../format";
import { offerAdditions } from "../frame/tabs";
import { Card } from "../parts/card";
import { openDialog } from "../parts/dialog";
import { Icon } from "../parts/icon";
import { openMenu } from "../parts/menu";
import { attempt } from "../parts/messages";
import { Bones } from "../parts/states";
import { words } from "../words";
import { AddDevice } from "./add-device";
import { DevicePage } from "./device-page";
import "./devices.css";
import { loadDevices, loadTokens, tokens } from "./devices";
import { follow } from "./follow";
import { lastUse } from "./last-use";
import { StateTags } from "./state";
import { askForName, askToRemove } from "./token-dialogs";
import { TransfersCard } from "./transfers-card";

const texts = words({
  en: {
    title: "Devices",
    add: "Add a device",
    devices: "Computers with Larder",
    devicesNote: "They show your files as a folder, and fetch them when you open them.",
    noDevice: "No computer yet.",
    apps: "App passwords",
    appsNote: "For phones and programs. Each has a password of its own, which you can end alone.",
    noApp: "No app password yet.",
    made: (time: string) => `since ${time}`,
    ends: (time: string) => `ends ${time}`,
    read: "can only read",
    more: (name: string) => `Commands for ${name}`,
    rename: "Rename",
    remove: "Remove",
  },
  de: {
    title: "Geräte",
    add: "Gerät hinzufügen",
    devices: "Computer mit Larder",
    devicesNote: "Sie zeigen deine Dateien als Ordner und holen sie, wenn du sie öffnest.",
    noDevice: "Noch kein Computer.",
    apps: "App-Passwörter",
    appsNote: "Für Telefone und Programme. Jedes hat ein eigenes Passwort, das du einzeln beenden kannst.",
    noApp: "Noch kein App-Passwort.",
    made: (time) => `seit ${time}`,
    ends: (time) => `endet ${time}`,
    read: "kann nur lesen",
    more: (name) => `Befehle für ${name}`,
    rename: "Umbenennen",
    remove: "Entfernen",
  },
});

export default function DevicesPage() {
  onMount(() => attempt(loadTokens));
  return (
    <Show when={address().steps[1]} fallback={<AllDevices />} keyed>
      {(id) => <DevicePage id={id} />}
    </Show>
  );
}

function AllDevices() {
  const of = (kind: Token["kind"]) => tokens()!.filter((token) => token.kind === kind);
  const devices = follow(loadDevices);
  const add = () => openDialog((close) => <AddDevice onClose={close} />);
  offerAdditions(() => [{ name: texts().add, icon: "laptop", run: add }]);
  return (
    <>
      <header class="head">
        <div class="bar">
          <h1 class="grow">{texts().title}</h1>
          <button class="btn cta" onClick={add}>
            <Icon name="add" />
            {texts().add}
          </button>
        </div>
      </header>
      <Show when={tokens()} fallback={<Bones />}>
        <div class="body">
          <Card title={texts().devices} note={texts().devicesNote}>
            <For each={of("device")} fallback={<li class="dim">{texts().noDevice}</li>}>
              {(token) => <TokenRow token={token} device={devices()?.find(({ id }) => id === token.id)} />}
            </For>
          </Card>
          <TransfersCard devices={devices() ?? []} />
          <Card title={texts().apps} note={texts().appsNote}>
            <For each={of("app")} fallback={<li class="dim">{texts().noApp}</li>}>
              {(token) => <TokenRow token={token} />}
            </For>
          </Card>
        </div>
      </Show>
    </>
  );
}

function TokenRow(props: { token: Token; device?: Device }) {
  const isDevice = () => props.token.kind === "device";
  const facts = () =>
    [
      isDevice() ? props.device?.state?.system : lastUse(props.token),
      texts().made(date(props.token.made)),
      props.token.expires && texts().ends(until(props.token.expires)),
      props.token.scopes === "read" && texts().read,
    ].filter(Boolean);
  return (
    <li>
      <Icon name={isDevice() ? "laptop" : "lock"} />
      <span class="grow lines">
        <Show when={isDevice()} fallback={<span class="strong">{props.token.name}</span>}>
          <a class="strong" href={to("devices", props.token.id)}>
            {props.token.name}
          </a>
        </Show>
        <small class="dim" title={props.token.last_used ? exactly(props.token.last_used.time) : undefined}>
          {facts().join(" · ")}
        </small>
        <Show when={props.device}>{(device) => <StateTags device={device()} />}</Show>
      </span>
      <button
        class="btn icon"
        aria-label={texts().more(props.token.name)}
        onClick={(event) =>
          openMenu(event, props.token.name, [
            { name: texts().rename, icon: "pencil", run: () => askForName(props.token) },
            { name: texts().remove, icon: "trash", isDangerous: true, run: () => askToRemove(props.token) },
          ])
        }
      >
        <Icon name="more" />
      </button>
    </li>
  );
}

// One device: its state, what it keeps, its speeds and its schedules.

import { For, Show, createEffect } from "solid-js";
import { go, to } from "../address";
import { call } from "../api/call";
import type { Device, Token } from "../api/types";
import { Icon } from "../parts/icon";
import { openMenu, type Command } from "../parts/menu";
import { attempt, report } from "../parts/messages";
import { Bones, Empty } from "../parts/states";
import { SpeedCard } from "../settings/speed";
import { words } from "../words";
import { ConflictsCard } from "./conflicts-card";
import { order, tokens } from "./devices";
import { FoldersCard } from "./folders-card";
import { follow } from "./follow";
import { SchedulesCard } from "./schedules-card";
import { StateTags } from "./state";
import { askForName, askToRemove } from "./token-dialogs";
import { TransfersCard } from "./transfers-card";

const texts = words({
  en: {
    devices: "Devices",
    gone: "This device was removed",
    more: "Commands",
    rename: "Rename",
    remove: "Remove device",
    pause: "Pause",
    resume: "Resume",
    free: "Free up space",
    freeing: "Freeing up space. What it always keeps, and what is not sent yet, stays.",
  },
  de: {
    devices: "Geräte",
    gone: "Dieses Gerät wurde entfernt",
    more: "Befehle",
    rename: "Umbenennen",
    remove: "Gerät entfernen",
    pause: "Pausieren",
    resume: "Fortsetzen",
    free: "Platz schaffen",
    freeing: "Platz wird geschaffen. Was es immer behält und was noch nicht gesendet ist, bleibt.",
  },
});

export function DevicePage(props: { id: string }) {
  const token = () => tokens()?.find((token) => token.id === props.id && token.kind === "device");
  return (
    <Show when={tokens()} fallback={<Bones />}>
      <Show when={token()} fallback={<Empty title={texts().gone} />}>
        {(token) => <KnownDevice token={token()} />}
      </Show>
    </Show>
  );
}

function KnownDevice(props: { token: Token }) {
  const { id } = props.token;
  const device = follow(() => call<Device>("GET", `/api/devices/${id}`));
  const state = () => device()?.state;
  const toggle = () => attempt(() => order(id, { action: state()!.paused ? "resume" : "pause" }));
  const free = () => attempt(() => order(id, { action: "free" }).then(() => report(texts().freeing)));
  const remove = () => askToRemove(props.token, () => go(to("devices")));
  const commands = (): Command[] => [
    { name: texts().rename, icon: "pencil", run: () => askForName(props.token) },
    { name: texts().remove, icon: "trash", isDangerous: true, run: remove },
  ];
  createEffect(() => (document.title = `${props.token.name} · Larder`));
  return (
    <>
      <header class="head">
        <nav class="crumbs">
          <a href={to("devices")}>{texts().devices}</a>
        </nav>
        <div class="bar">
          <h1 class="grow clip">{props.token.name}</h1>
          <For each={commands()}>
            {({ name, run, isDangerous }) => (
              <button class="btn quiet desk" classList={{ bad: isDangerous }} onClick={run}>
                {name}
              </button>
            )}
          </For>
          <button
            class="btn icon phone"
            aria-label={texts().more}
            onClick={(event) => openMenu(event, props.token.name, commands())}
          >
            <Icon name="more" />
          </button>
        </div>
      </header>
      <div class="body">
        <div class="bar wrap">
          <Show when={device()}>{(device) => <StateTags device={device()} />}</Show>
          <small class="dim own-row">{state()?.system}</small>
          <span class="row">
            <button class="btn" disabled={!state()} onClick={toggle}>
              <Icon name={state()?.paused ? "play" : "pause"} />
              {state()?.paused ? texts().resume : texts().pause}
            </button>
            <button class="btn" disabled={!state()} onClick={free}>
              <Icon name="cloud" />
              {texts().free}
            </button>
          </span>
        </div>
        <ConflictsCard device={id} state={state()} />
        <div class="cols">
          <div class="stack">
            <FoldersCard device={id} state={state()} />
            <SchedulesCard device={id} />
          </div>
          <div class="stack">
            <SpeedCard device={id} />
            <TransfersCard devices={device() ? [device()!] : []} only={id} />
          </div>
        </div>
      </div>
    </>
  );
}

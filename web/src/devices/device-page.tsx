// The page of one device: its status, folders, bandwidth limits and schedules.

import { For, Show, createEffect, untrack } from "solid-js";
import { navigate, pageUrl } from "../router";
import { api } from "../api/client";
import type { Token } from "../api/types";
import { Icon } from "../components/icon";
import { openMenu, type Command } from "../components/menu";
import { attempt, showToast } from "../components/toasts";
import { Skeleton, EmptyState } from "../components/states";
import { SpeedCard } from "../settings/speed";
import { featureTexts } from "../i18n/features";
import { ConflictsCard } from "./conflicts-card";
import { sendDeviceCommand, tokens } from "./devices";
import { FoldersCard } from "./folders-card";
import { createPoll } from "./poll";
import { ProblemsCard } from "./problems-card";
import { SchedulesCard } from "./schedules-card";
import { StatusTags } from "./status-tags";
import { openRenameDialog, openRemoveDialog } from "./token-dialogs";
import { TransfersCard } from "./transfers-card";

const texts = () => featureTexts().devices.devicePage;

export function DevicePage(props: { id: string }) {
  const token = () => tokens()?.find((token) => token.id === props.id && token.kind === "device");
  return (
    <Show when={tokens()} fallback={<Skeleton />}>
      <Show when={token()} fallback={<EmptyState title={texts().gone} />}>
        {(token) => <DeviceDetails token={token()} />}
      </Show>
    </Show>
  );
}

function DeviceDetails(props: { token: Token }) {
  const { id } = untrack(() => props.token);
  const device = createPoll(() => api.get("/api/devices/{id}", { params: { id } }));
  const state = () => device()?.state;
  const isPaused = () => state()?.transfers.mode === "paused";
  const togglePause = () => attempt(() => sendDeviceCommand(id, { action: isPaused() ? "resume" : "pause" }));
  const freeSpace = () =>
    attempt(() => sendDeviceCommand(id, { action: "free" }).then(() => showToast(texts().freeing)));
  const remove = () => openRemoveDialog(props.token, () => navigate(pageUrl("devices")));
  const commands = (): Command[] => [
    { name: texts().rename, icon: "pencil", run: () => openRenameDialog(props.token) },
    { name: texts().remove, icon: "trash", isDangerous: true, run: remove },
  ];
  createEffect(() => (document.title = `${props.token.name} · Larder`));
  return (
    <>
      <header class="page-header">
        <nav class="breadcrumbs">
          <a href={pageUrl("devices")}>{texts().devices}</a>
        </nav>
        <div class="bar">
          <h1 class="grow truncate">{props.token.name}</h1>
          <For each={commands()}>
            {({ name, run, isDangerous }) => (
              <button class="btn quiet desktop-only" classList={{ danger: isDangerous }} onClick={run}>
                {name}
              </button>
            )}
          </For>
          <button
            class="btn icon phone-only"
            aria-label={texts().more}
            onClick={(event) => openMenu(event, props.token.name, commands())}
          >
            <Icon name="more" />
          </button>
        </div>
      </header>
      <div class="body">
        <div class="bar wrap">
          <Show when={device()}>{(device) => <StatusTags device={device()} />}</Show>
          <small class="muted fill-row">{state()?.system}</small>
          <span class="row">
            <button class="btn" disabled={!state()} onClick={togglePause}>
              <Icon name={isPaused() ? "play" : "pause"} />
              {isPaused() ? texts().resume : texts().pause}
            </button>
            <button class="btn" disabled={!state()} onClick={freeSpace}>
              <Icon name="cloud" />
              {texts().free}
            </button>
          </span>
        </div>
        <ProblemsCard state={state()} />
        <ConflictsCard device={id} state={state()} />
        <div class="cols">
          <div class="stack">
            <FoldersCard device={id} state={state()} />
            <SchedulesCard device={id} state={state()} />
          </div>
          <div class="stack">
            <SpeedCard device={id} />
            <TransfersCard devices={device() ? [device()!] : []} deviceId={id} />
          </div>
        </div>
      </div>
    </>
  );
}

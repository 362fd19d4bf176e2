// Summarizes a device's status as tags.

import { For, Match, Show, Switch } from "solid-js";
import type { Device } from "../api/types";
import { formatRelativeTime } from "../format";
import { Icon, type IconName } from "../components/icon";
import { featureTexts } from "../i18n/features";
import { problemTitle, problemsOf } from "./problems-card";

const texts = () => featureTexts().devices.status;

export function StatusTags(props: { device: Device }) {
  const offline = () =>
    props.device.last_seen_at ? texts().seen(formatRelativeTime(props.device.last_seen_at)) : texts().offline;
  const pins = () => props.device.state?.transfers.pins ?? "none";
  const lacksPins = () => pins() !== "none" && pins() !== "complete";
  return (
    <span class="row wrap">
      <Switch fallback={<Tag icon="offline" text={offline()} />}>
        <Match when={props.device.online}>
          <Tag icon="check" text={texts().online} class="good" />
        </Match>
        <Match when={props.device.needs_upgrade}>
          <Tag icon="warning" text={texts().needsUpgrade} class="attention" />
          <small class="muted">{texts().upgradeNote}</small>
        </Match>
      </Switch>
      <Show when={props.device.state}>
        {(state) => (
          <>
            <Show when={state().transfers.mode === "paused"}>
              <Tag icon="pause" text={texts().paused} class="attention" />
            </Show>
            <Show
              when={
                !state().transfers.unsent_changes &&
                !state().problems.length &&
                !lacksPins() &&
                !state().folders?.some((folder) => folder.state !== "up_to_date")
              }
            >
              <Tag icon="check" text={texts().sent} class="good" />
            </Show>
            <Show when={state().transfers.unsent_changes}>
              <Tag icon="upload" text={texts().unsent(state().transfers.unsent_changes)} class="attention" />
            </Show>
            <Show when={pins() === "complete"}>
              <Tag icon="check" text={texts().pinsComplete} class="good" />
            </Show>
            <Show when={lacksPins()}>
              <Tag icon="download" text={texts().pinsMissing} class="attention" />
            </Show>
            <Show when={state().conflicts}>
              <Tag icon="warning" text={texts().conflicts(state().conflicts)} class="attention" />
            </Show>
            <For each={[...new Set(problemsOf(state()).map(({ code }) => code))]}>
              {(code) => <Tag icon="warning" text={problemTitle(code)} class="attention" />}
            </For>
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

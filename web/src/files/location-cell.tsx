// Shows which devices have a file: the host device that must be online to read it, and devices that pin it.

import { For, Show } from "solid-js";
import type { Entry } from "../api/types";
import { formatRelativeTime } from "../format";
import { Icon } from "../components/icon";
import { coreTexts } from "../i18n";

const texts = () => coreTexts().files.location;

/** Names the device that must be online to read a file that the server does not have. */
export function hostDeviceText({ residency, held_by }: Entry): string | undefined {
  const device = held_by.find(({ online }) => online) ?? held_by[0];
  if (!device || residency === "available") return undefined;
  const lastSeenText =
    !device.online && device.last_seen_at ? texts().seen(formatRelativeTime(device.last_seen_at)) : "";
  return texts().on(device.name) + lastSeenText;
}

/** Returns true if `LocationCell` has anything to show. */
export function hasDeviceLocation(entry: Entry): boolean {
  return Boolean(entry.on_devices?.length || hostDeviceText(entry));
}

export function LocationCell(props: { entry: Entry; isPast: boolean }) {
  return (
    <span class="location muted desktop-only" role="gridcell">
      <For each={props.isPast ? [] : props.entry.on_devices}>
        {({ name }) => (
          <span title={texts().kept(name)}>
            <Icon name="laptop" small label={texts().kept(name)} />
          </span>
        )}
      </For>
      <Show when={hostDeviceText(props.entry)}>
        {(text) => (
          <>
            <Icon name="screen" small />
            <small class="truncate" title={text()}>
              {text()}
            </small>
          </>
        )}
      </Show>
    </span>
  );
}

// Where a file is besides the server: on the device that has to be on for it, or on those that keep it.

import { For, Show } from "solid-js";
import type { Entry } from "../api/types";
import { when } from "../format";
import { Icon } from "../parts/icon";
import { words } from "../words";

const texts = words({
  en: {
    kept: (device: string) => `Set to always keep on ${device}`,
    on: (device: string) => `On ${device}`,
    seen: (time: string) => `, last seen ${time}`,
  },
  de: {
    kept: (device) => `Soll immer auf ${device} bleiben`,
    on: (device) => `Auf ${device}`,
    seen: (time) => `, zuletzt da: ${time}`,
  },
});

/** Names the device that has to be on for a file which the server lacks. */
export function holder({ residency, held_by }: Entry): string | undefined {
  const device = held_by.find(({ online }) => online) ?? held_by[0];
  if (!device || residency === "available") return undefined;
  const seen = !device.online && device.last_seen_at ? texts().seen(when(device.last_seen_at)) : "";
  return texts().on(device.name) + seen;
}

/** Returns true if `Where` has something to show. */
export function isElsewhere(entry: Entry): boolean {
  return Boolean(entry.on_devices?.length || holder(entry));
}

export function Where(props: { entry: Entry; isPast: boolean }) {
  return (
    <span class="where dim desk" role="gridcell">
      <For each={props.isPast ? [] : props.entry.on_devices}>
        {({ name }) => (
          <span title={texts().kept(name)}>
            <Icon name="laptop" small label={texts().kept(name)} />
          </span>
        )}
      </For>
      <Show when={holder(props.entry)}>
        {(text) => (
          <>
            <Icon name="screen" small />
            <small class="clip" title={text()}>
              {text()}
            </small>
          </>
        )}
      </Show>
    </span>
  );
}

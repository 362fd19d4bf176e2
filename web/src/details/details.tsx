// What there is to know about a file or a folder: how it looks, where it is, and its versions.

import { For, Show, createMemo } from "solid-js";
import type { Entry } from "../api/types";
import type { FolderAddress } from "../files/folder";
import { visible } from "../files/paths";
import { hasThumbnail, Thumbnail } from "../files/thumbnail";
import { exactly, moment, size, when } from "../format";
import { Icon, type IconName } from "../parts/icon";
import { words } from "../words";
import { toggleDetails } from "./shown";
import { Versions } from "./versions";
import "./details.css";

const texts = words({
  en: {
    details: "Details",
    close: "Close details",
    where: "Where it is",
    server: "On the server",
    part: "Partly on the server",
    kept: "set to always keep",
    online: "online",
    seen: (time: string) => `last seen ${time}`,
    changed: (time: string) => `Changed ${time}`,
  },
  de: {
    details: "Details",
    close: "Details schließen",
    where: "Wo es ist",
    server: "Auf dem Server",
    part: "Teilweise auf dem Server",
    kept: "soll immer bleiben",
    online: "online",
    seen: (time) => `zuletzt da: ${time}`,
    changed: (time) => `Geändert: ${time}`,
  },
});

interface DetailsProps {
  folder: FolderAddress;
  entry: Entry;
  canWrite: boolean;
}

export function Details(props: DetailsProps) {
  return (
    <aside class="details" aria-label={texts().details}>
      <div class="row">
        <h2 class="grow clip">{visible(props.entry.name)}</h2>
        <button class="btn icon" aria-label={texts().close} onClick={toggleDetails}>
          <Icon name="close" />
        </button>
      </div>
      <Show when={hasThumbnail(props.entry)}>
        <div class="preview">
          <Thumbnail {...props} edge={1024} />
        </div>
      </Show>
      <p class="dim" title={exactly(props.entry.modified_at)}>
        {props.entry.type === "file" && size(props.entry.size) + " · "}
        {texts().changed(moment(props.entry.modified_at))}
      </p>
      <Show when={props.entry.type === "file"}>
        <Places entry={props.entry} />
        <Versions {...props} />
      </Show>
    </aside>
  );
}

interface Place {
  icon: IconName;
  name: string;
  note?: string;
  isWhole: boolean;
}

/** The server and the devices that have the content. */
function Places(props: { entry: Entry }) {
  const places = createMemo((): Place[] => {
    const { residency, held_by, on_devices = [] } = props.entry;
    const isWhole = residency === "available";
    const server = { icon: "jar" as const, name: isWhole ? texts().server : texts().part, isWhole };
    const devices = held_by.map(({ name, online, last_seen_at }) => ({
      icon: "screen" as const,
      name,
      note: online ? texts().online : last_seen_at ? texts().seen(when(last_seen_at)) : undefined,
      isWhole: online,
    }));
    const keeping = on_devices.map(({ name }) => ({
      icon: "laptop" as const,
      name,
      note: texts().kept,
      isWhole: false,
    }));
    return [...(residency === "online-only" ? [] : [server]), ...devices, ...keeping];
  });
  return (
    <section class="stack">
      <h3>{texts().where}</h3>
      <ul class="facts">
        <For each={places()}>
          {(place) => (
            <li classList={{ ok: place.isWhole }}>
              <Icon name={place.icon} />
              <span class="grow clip">{place.name}</span>
              <small class="dim">{place.note}</small>
              <Show when={place.isWhole}>
                <Icon name="check" small />
              </Show>
            </li>
          )}
        </For>
      </ul>
    </section>
  );
}

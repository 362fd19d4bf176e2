// The details of a file or folder: its preview, where it is stored, and its versions.

import { For, Show, createMemo } from "solid-js";
import type { Entry } from "../api/types";
import type { FolderParams } from "../files/folder";
import { isPicture } from "../files/kinds";
import { displayName } from "../files/paths";
import { hasThumbnail, Thumbnail } from "../files/thumbnail";
import { formatExactTime, formatDateTime, formatSize, formatRelativeTime } from "../format";
import { Icon, type IconName } from "../components/icon";
import { featureTexts } from "../i18n/features";
import { findProject } from "../layout/projects";
import { MediaDetails } from "./media";
import { toggleDetails } from "./visibility";
import { Versions } from "./versions";
import "./details.css";

const texts = () => featureTexts().details.summary;

interface DetailsProps {
  folder: FolderParams;
  entry: Entry;
  canWrite: boolean;
}

export function Details(props: DetailsProps) {
  return (
    <aside class="details" aria-label={texts().details}>
      <div class="row">
        <h2 class="grow truncate">{displayName(props.entry.name)}</h2>
        <button class="btn icon" aria-label={texts().close} onClick={toggleDetails}>
          <Icon name="close" />
        </button>
      </div>
      <Show when={hasThumbnail(props.entry)}>
        <div class="preview">
          <Thumbnail {...props} size={1024} />
        </div>
      </Show>
      <p class="muted" title={formatExactTime(props.entry.modified_at)}>
        {props.entry.type === "file" && formatSize(props.entry.size) + " · "}
        {texts().changed(formatDateTime(props.entry.modified_at))}
      </p>
      <Show when={isPicture(props.entry)}>
        <MediaDetails {...props} />
      </Show>
      <Show when={props.entry.type === "file"}>
        <StorageLocations entry={props.entry} />
        <Show when={!findProject(props.folder.project)?.in_place}>
          <Versions {...props} />
        </Show>
      </Show>
    </aside>
  );
}

interface StorageLocation {
  icon: IconName;
  name: string;
  note?: string;
  isAvailable: boolean;
}

/** Lists where the content is stored: on the server and on devices. */
function StorageLocations(props: { entry: Entry }) {
  const locations = createMemo((): StorageLocation[] => {
    const { residency, held_by, on_devices = [] } = props.entry;
    const isAvailable = residency === "available";
    const server = { icon: "jar" as const, name: isAvailable ? texts().server : texts().part, isAvailable };
    const devices = held_by.map(({ name, online, last_seen_at }) => ({
      icon: "screen" as const,
      name,
      note: online
        ? texts().online
        : last_seen_at
          ? texts().seen(formatRelativeTime(last_seen_at))
          : undefined,
      isAvailable: online,
    }));
    const pinnedOn = on_devices.map(({ name }) => ({
      icon: "laptop" as const,
      name,
      note: texts().kept,
      isAvailable: false,
    }));
    return [...(residency === "online-only" ? [] : [server]), ...devices, ...pinnedOn];
  });
  return (
    <section class="stack">
      <h3>{texts().location}</h3>
      <ul class="detail-list">
        <For each={locations()}>
          {(location) => (
            <li classList={{ ok: location.isAvailable }}>
              <Icon name={location.icon} />
              <span class="grow truncate">{location.name}</span>
              <small class="muted">{location.note}</small>
              <Show when={location.isAvailable}>
                <Icon name="check" small />
              </Show>
            </li>
          )}
        </For>
      </ul>
    </section>
  );
}

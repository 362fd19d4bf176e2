// Small pictures of files, as the server makes them.

import { Show, createEffect, createSignal, on } from "solid-js";
import { contentAddress } from "../api/call";
import type { Entry } from "../api/types";
import { Icon } from "../parts/icon";
import type { FolderAddress } from "./folder";
import { iconOf } from "./kinds";
import { projectOf } from "./paths";

/** What the server can decode; all after GIF only if a program for it is installed there. */
const decoded = /^image\/(jpeg|png|webp|gif|avif|hei[cf])$|^video|^audio|\/pdf$/;

interface ThumbnailProps {
  /** The folder that has the file. */
  folder: FolderAddress;
  entry: Entry;
  /** The longest side in pixels. */
  edge: 64 | 256 | 1024;
  /** Learns the size of the picture. */
  onShown?: (picture: HTMLImageElement) => void;
}

export function hasThumbnail(entry: Entry): boolean {
  return entry.type === "file" && decoded.test(entry.mime_type ?? "");
}

/** Returns the address of a thumbnail. It changes with the content, so browsers keep what it leads to. */
export function thumbnailAddress({ folder, entry, edge }: ThumbnailProps): string {
  // The hash would name it, too, but is known later.
  const content = `${entry.id}.${entry.version}`;
  return contentAddress(projectOf(entry, folder.project), entry.path, {
    thumb: edge,
    v: content,
    at: folder.at,
  });
}

/** Shows a file as a small picture, or as its icon if it has none. */
export function Thumbnail(props: ThumbnailProps) {
  const [isMissing, setMissing] = createSignal(false);
  const source = () => thumbnailAddress(props);
  createEffect(on(source, () => setMissing(false)));
  return (
    <Show when={hasThumbnail(props.entry) && !isMissing()} fallback={<Icon {...iconOf(props.entry)} />}>
      <img
        class="thumb"
        src={source()}
        alt=""
        draggable={false}
        onLoad={(event) => props.onShown?.(event.currentTarget)}
        onError={() => setMissing(true)}
      />
    </Show>
  );
}

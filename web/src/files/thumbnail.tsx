// Thumbnails, which the server generates.

import { Show, createEffect, createMemo, createSignal, on, onCleanup } from "solid-js";
import { contentUrl } from "../api/client";
import type { Entry } from "../api/types";
import { Icon } from "../components/icon";
import type { FolderParams } from "./folder";
import { iconOf } from "./kinds";
import { localId, projectOf } from "./paths";

/** The types the server can decode. Those after GIF need an external tool installed on the server. */
const THUMBNAIL_TYPES = /^image\/(jpeg|png|webp|gif|avif|hei[cf]|tiff|bmp)$|^video|^audio|\/pdf$/;

interface ThumbnailProps {
  /** The folder that contains the file. */
  folder: FolderParams;
  entry: Entry;
  /** The longest side in pixels. */
  size: 64 | 256 | 1024 | 1440 | 2048;
  /** Called with the loaded image, for example to read its dimensions. */
  onLoad?: (image: HTMLImageElement) => void;
}

export function hasThumbnail(entry: Entry): boolean {
  return entry.type === "file" && THUMBNAIL_TYPES.test(entry.mime_type ?? "");
}

/**
 * Identifies a file's content. The hash would not do, because the server may not have computed it yet. The version
 * alone would not either, because a server that was restored from a backup assigns versions again.
 */
export const contentTag = (entry: Entry) =>
  [localId(entry), entry.version, entry.size, Date.parse(entry.modified_at)].join("-");

/** Returns the URL of a thumbnail. The URL changes with the content, so browsers can cache it. */
export function thumbnailUrl({ folder, entry, size }: ThumbnailProps): string {
  return contentUrl(projectOf(entry, folder.project), entry.path, {
    thumb: `${size}`,
    v: contentTag(entry),
    at: folder.at,
  });
}

/** Stops an image's download when the image leaves the page, which browsers do not do by themselves. */
export function cancelOnCleanup(image: HTMLImageElement) {
  onCleanup(() => {
    if (image.complete) return;
    image.closest("picture")?.replaceChildren();
    image.removeAttribute("src");
  });
}

/** Shows a file's thumbnail, and its icon until the thumbnail arrives or if there is none. */
export function Thumbnail(props: ThumbnailProps) {
  const [isMissing, setMissing] = createSignal(false);
  const [isLoaded, setLoaded] = createSignal(false);
  const source = createMemo(() => thumbnailUrl(props));
  createEffect(on(source, () => (setMissing(false), setLoaded(false))));
  return (
    <Show
      when={hasThumbnail(props.entry) && !props.folder.hidesThumbnails && !isMissing()}
      fallback={<Icon {...iconOf(props.entry)} />}
    >
      <Show when={!isLoaded()}>
        <Icon {...iconOf(props.entry)} />
      </Show>
      <img
        ref={cancelOnCleanup}
        class="thumb"
        src={source()}
        alt=""
        hidden={!isLoaded()}
        draggable={false}
        onLoad={(event) => (setLoaded(true), props.onLoad?.(event.currentTarget))}
        onError={() => setMissing(true)}
      />
    </Show>
  );
}

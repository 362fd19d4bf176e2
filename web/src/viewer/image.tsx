// Shows an image in up to three steps: the gallery's thumbnail at once, then a preview that suits the screen, and
// the original once the user zooms in.

import { For, Show, createMemo, createSignal, untrack, type JSX } from "solid-js";
import { contentUrl } from "../api/client";
import type { Entry } from "../api/types";
import { Spinner } from "../documents/spinner";
import type { FolderParams } from "../files/folder";
import { kindOf } from "../files/kinds";
import { projectOf } from "../files/paths";
import { cancelOnCleanup, contentTag, hasThumbnail, thumbnailUrl } from "../files/thumbnail";
import { createZoom } from "./zoom";

/** A file up to this size is no larger than its preview may be. */
const MAX_SMALL_FILE_BYTES = 350_000;
/** The formats that all browsers can display. */
const BROWSER_TYPES = /^image\/(jpeg|png|webp|avif|gif|svg)/;
/** These formats are often animated, which a preview is not. */
const ANIMATED_TYPES = /^image\/(gif|webp)/;
/** The shorter side of the largest phone, in CSS pixels. */
const MAX_PHONE_SIDE = 500;
/** An image whose longer side has fewer pixels is not enlarged to fill the viewer. */
const MIN_ENLARGED_SIDE = 1024;

interface ImageViewProps {
  folder: FolderParams;
  file: Entry;
  /** Shown if neither the server nor the browser can decode the image. */
  fallback: JSX.Element;
  onStep: (step: 1 | -1) => void;
  onClose: () => void;
}

export function ImageView(props: ImageViewProps) {
  const zoom = createZoom({ onSwipe: (step) => props.onStep(step), onClose: () => props.onClose() });
  const hasZoomed = createMemo((before) => before || zoom.view().scale > 1);
  const [state, setState] = createSignal<"empty" | "thumbnail" | "loaded" | "zoomed">("empty");
  const [failedUrls, setFailedUrls] = createSignal<string[]>([]);
  const [size, setSize] = createSignal(untrack(() => [props.file.media?.width, props.file.media?.height]));

  const original = () => originalUrl(props.folder, props.file);
  const unlessFailed = (url: string | undefined) => (url && !failedUrls().includes(url) ? url : undefined);
  const markFailed = (url: string) => setFailedUrls((urls) => [...urls, url]);
  const source = () => unlessFailed(previewUrl(props.folder, props.file)) ?? unlessFailed(original());
  const scaledUrl = (pixels: 256 | 2048) =>
    thumbnailUrl({ folder: props.folder, entry: props.file, size: pixels });
  const thumbnail = () => (hasThumbnail(props.file) ? unlessFailed(scaledUrl(256)) : undefined);
  const isLoading = () => state() === "empty" || state() === "thumbnail";

  function style(): JSX.CSSProperties {
    const { scale, x, y } = zoom.view();
    const transform = `translate(${x}px, ${y}px) scale(${scale})`;
    const [width, height] = size();
    if (!width || !height || Math.max(width, height) >= MIN_ENLARGED_SIDE) return { transform };
    return { transform, "max-width": `${width}px`, "max-height": `${height}px` };
  }

  function onLoad({ naturalWidth, naturalHeight }: HTMLImageElement) {
    // A vector image has no thumbnail, and fits any size.
    if (!size()[0] && hasThumbnail(props.file)) setSize([naturalWidth, naturalHeight]);
    if (isLoading()) setState("loaded");
  }

  return (
    <Show when={source() ?? thumbnail()} fallback={props.fallback}>
      <div class="image-view" data-state={state()} {...zoom.handlers}>
        <Show when={state() === "empty"}>
          <Spinner />
        </Show>
        <Show when={isLoading() && thumbnail()}>
          <img
            ref={cancelOnCleanup}
            src={thumbnail()}
            alt={source() ? "" : props.file.name}
            draggable={false}
            style={style()}
            onLoad={() => isLoading() && setState("thumbnail")}
            onError={() => markFailed(scaledUrl(256))}
          />
        </Show>
        <Show when={source()}>
          <img
            ref={cancelOnCleanup}
            src={source()}
            alt={props.file.name}
            fetchpriority="high"
            draggable={false}
            style={style()}
            onLoad={(event) => onLoad(event.currentTarget)}
            onError={() => markFailed(source()!)}
          />
        </Show>
        <Show when={hasZoomed() && source() && source() !== original()}>
          {/* A browser that cannot decode the original, such as HEIC, takes the largest preview instead. */}
          <picture>
            <source type={props.file.mime_type!} srcset={original()} />
            <img
              ref={cancelOnCleanup}
              src={scaledUrl(2048)}
              alt=""
              draggable={false}
              style={style()}
              onLoad={() => setState("zoomed")}
            />
          </picture>
        </Show>
      </div>
    </Show>
  );
}

/**
 * Loads the previews of the files beside the open one, once that has its own. They stay in the page, because
 * Chromium does not cache responses from a server with a self-signed certificate.
 */
export function PreloadedNeighbors(props: { folder: FolderParams; files: Entry[]; open: Entry }) {
  const [finished, setFinished] = createSignal(new Set<string>(), { equals: false });
  const finish = (url: string) => setFinished((urls) => urls.add(url));

  function urls(): string[] {
    const own = previewUrl(props.folder, props.open);
    const at = props.files.findIndex(({ id }) => id === props.open.id);
    const nearby = props.files.slice(Math.max(0, at - 1), at + 2);
    const all = nearby.toReversed().flatMap((file) => previewUrl(props.folder, file) ?? []);

    if (!own || finished().has(own)) return all;
    return all.filter((url) => url === own || finished().has(url));
  }

  return (
    <For each={urls()}>
      {(url) => (
        <img
          ref={cancelOnCleanup}
          hidden
          src={url}
          alt=""
          onLoad={() => finish(url)}
          onError={() => finish(url)}
        />
      )}
    </For>
  );
}

/** Returns the URL of a version of an image that fills the screen and loads quickly, if there is one. */
function previewUrl(folder: FolderParams, entry: Entry): string | undefined {
  if (kindOf(entry) !== "image") return undefined;
  if (entry.size <= MAX_SMALL_FILE_BYTES && BROWSER_TYPES.test(entry.mime_type!))
    return originalUrl(folder, entry);
  if (!hasThumbnail(entry) || ANIMATED_TYPES.test(entry.mime_type!)) return undefined;

  const isPhone = Math.min(screen.width, screen.height) <= MAX_PHONE_SIDE;
  return thumbnailUrl({ folder, entry, size: isPhone ? 1440 : 2048 });
}

function originalUrl(folder: FolderParams, entry: Entry): string {
  // Browsers reuse an image that is still in the page, so each version needs its own URL.
  const query = { at: folder.at, v: contentTag(entry) };
  return contentUrl(projectOf(entry, folder.project), entry.path, query);
}

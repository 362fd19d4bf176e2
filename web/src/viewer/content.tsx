// The content of a file, as far as a browser can show it.

import { Match, Show, Switch, createSignal, lazy, type JSX } from "solid-js";
import { contentAddress } from "../api/call";
import type { Entry } from "../api/types";
import type { FolderAddress } from "../files/folder";
import { iconOf, kindOf } from "../files/kinds";
import { visible } from "../files/paths";
import { hasThumbnail, thumbnailAddress } from "../files/thumbnail";
import { size } from "../format";
import { Icon } from "../parts/icon";
import { words } from "../words";
import { createZoom } from "./zoom";

const Text = lazy(() => import("../documents/text"));
const Pdf = lazy(() => import("../documents/pdf"));

const texts = words({
  en: { open: "Open in a new tab", download: "Download", noPreview: "There is no preview." },
  de: { open: "In neuem Tab öffnen", download: "Herunterladen", noPreview: "Es gibt keine Vorschau." },
});

/** The longest text that is shown, in bytes. */
const textMax = 2 << 20;
/** The media types of texts, of unknown files, and of the films that have the extension of TypeScript. */
const textTypes = /^text\/|json|xml|javascript|x-sh|x-tex|yaml|toml|sql|octet-stream|mpeg-tts/;
/** Documents of office programs are archives. */
const otherTypes = /officedocument|opendocument|msword|^image/;

/** Returns true if a file is opened as a text. Its content may still show that it has none. */
export function isText({ mime_type, size }: Entry): boolean {
  return textTypes.test(mime_type ?? "") && !otherTypes.test(mime_type!) && size <= textMax;
}

interface ContentProps {
  folder: FolderAddress;
  file: Entry;
  canWrite: boolean;
  onStep: (step: 1 | -1) => void;
  onClose: () => void;
}

export function FileContent(props: ContentProps) {
  const address = () => contentAddress(props.folder.project, props.file.path, { at: props.folder.at });
  const kind = () => kindOf(props.file);
  const card = () => <Card file={props.file} address={address()} />;
  return (
    <Switch fallback={card()}>
      <Match when={isText(props.file)}>
        <Text folder={props.folder} file={props.file} canWrite={props.canWrite} fallback={card()} />
      </Match>
      <Match when={kind() === "pdf"}>
        <Pdf address={address()} name={props.file.name} fallback={card()} />
      </Match>
      <Match when={kind() === "image"}>
        <Picture {...props} address={address()} />
      </Match>
      <Match when={kind() === "video"}>
        <video
          src={address()}
          poster={thumbnailAddress({ folder: props.folder, entry: props.file, edge: 1024 })}
          controls
          autoplay
          playsinline
          onPlay={takeKeys}
          onPause={takeKeys}
          onSeeked={takeKeys}
          onVolumeChange={takeKeys}
          aria-label={props.file.name}
        />
      </Match>
      <Match when={kind() === "audio"}>
        <Card file={props.file} address={address()}>
          <audio src={address()} controls preload="metadata" aria-label={props.file.name} />
        </Card>
      </Match>
    </Switch>
  );
}

/** After a click on one of its controls, Chromium would keep all keys in there, also Esc. */
function takeKeys({ currentTarget: film }: { currentTarget: HTMLVideoElement }) {
  if (film.matches(":hover:focus-within")) film.focus();
}

/** A picture: the thumbnail at once, and then the original over it. */
function Picture(props: ContentProps & { address: string }) {
  const [isWhole, setWhole] = createSignal(false);
  const [isLarge, setLarge] = createSignal(true);
  const [isBroken, setBroken] = createSignal(false);
  const [hasSmall, setSmall] = createSignal(hasThumbnail(props.file));
  const zoom = createZoom({ onSwipe: props.onStep, onClose: props.onClose });
  const transform = () => {
    const { scale, x, y } = zoom.view();
    return `translate(${x}px, ${y}px) scale(${scale})`;
  };
  const thumbnail = () => thumbnailAddress({ folder: props.folder, entry: props.file, edge: 1024 });
  return (
    // Few browsers can show HEIC. The thumbnail then stays.
    <Show when={!isBroken() || hasSmall()} fallback={<Card file={props.file} address={props.address} />}>
      <div class="picture" classList={{ large: isLarge() }} {...zoom.handlers}>
        <Show when={hasSmall() && !isWhole()}>
          <img
            src={thumbnail()}
            alt={isBroken() ? props.file.name : ""}
            onError={() => setSmall(false)}
            style={{ transform: transform() }}
            // A smaller one is the whole picture, which is not enlarged.
            onLoad={({ currentTarget: { naturalWidth, naturalHeight } }) =>
              setLarge(Math.max(naturalWidth, naturalHeight) >= 1024)
            }
          />
        </Show>
        <Show when={!isBroken()}>
          <img
            src={props.address}
            alt={props.file.name}
            draggable={false}
            style={{ transform: transform() }}
            onLoad={() => setWhole(true)}
            onError={() => setBroken(true)}
          />
        </Show>
      </div>
    </Show>
  );
}

/** What is left to say about a file that cannot be shown. */
function Card(props: { file: Entry; address: string; children?: JSX.Element }) {
  return (
    <div class="card">
      <Icon {...iconOf(props.file)} />
      <p class="strong">{visible(props.file.name)}</p>
      <p class="dim">{size(props.file.size)}</p>
      <Show when={props.children} fallback={<p class="dim">{texts().noPreview}</p>}>
        {props.children}
      </Show>
      <div class="row">
        <Show when={kindOf(props.file) === "pdf"}>
          <a class="btn cta" href={props.address} target="_blank" rel="noopener">
            {texts().open}
          </a>
        </Show>
        <a class="btn" href={props.address} download={props.file.name}>
          {texts().download}
        </a>
      </div>
    </div>
  );
}

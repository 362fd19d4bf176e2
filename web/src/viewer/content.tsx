// Previews a file's content, if the browser can display it.

import { Match, Show, Suspense, Switch, createSignal, lazy, onMount, type JSX } from "solid-js";
import { checkContent, contentUrl } from "../api/client";
import type { Entry } from "../api/types";
import type { FolderParams } from "../files/folder";
import { iconOf, kindOf } from "../files/kinds";
import { displayName } from "../files/paths";
import { thumbnailUrl } from "../files/thumbnail";
import { formatSize } from "../format";
import { Icon } from "../components/icon";
import { Spinner } from "../documents/spinner";
import { featureTexts } from "../i18n/features";
import { ImageView } from "./image";
import { VideoView } from "./video";

const Text = lazy(() => import("../documents/text"));
const Pdf = lazy(() => import("../documents/pdf"));
const Office = lazy(() => import("../documents/office"));

const texts = () => featureTexts().viewer.content;

/** The largest text file that is displayed. */
const MAX_TEXT_BYTES = 2 << 20;
/** The media types of text, of unknown files, and of the video format that shares TypeScript's extension. */
const TEXT_TYPES = /^text\/|json|xml|javascript|x-sh|x-tex|yaml|toml|sql|octet-stream|mpeg-tts/;
/** Office documents have `xml` in their media types, but are archives. */
const NON_TEXT_TYPES = /officedocument|opendocument|msword|^image/;
/** The office documents that have a preview. They are downloaded in full. */
const OFFICE_NAMES = /\.(docx|xlsx|pptx|od[tsp])$/i;
const MAX_OFFICE_BYTES = 32 << 20;

/** Returns true if a file opens as text. Its content may still turn out to be binary. */
export function isText({ mime_type, size }: Entry): boolean {
  return TEXT_TYPES.test(mime_type ?? "") && !NON_TEXT_TYPES.test(mime_type!) && size <= MAX_TEXT_BYTES;
}

interface ContentProps {
  folder: FolderParams;
  file: Entry;
  canWrite: boolean;
  onStep: (step: 1 | -1) => void;
  onClose: () => void;
}

export function FileContent(props: ContentProps) {
  const url = () => contentUrl(props.folder.project, props.file.path, { at: props.folder.at });
  const kind = () => kindOf(props.file);
  const card = () => <FailedPreview file={props.file} url={url()} />;
  return (
    <Switch fallback={<FileCard file={props.file} url={url()} />}>
      <Match when={isText(props.file)}>
        <Text folder={props.folder} file={props.file} canWrite={props.canWrite} fallback={card()} />
      </Match>
      <Match when={kind() === "pdf"}>
        <Suspense fallback={<Spinner />}>
          <Pdf url={url()} name={props.file.name} fallback={card()} />
        </Suspense>
      </Match>
      <Match when={OFFICE_NAMES.test(props.file.name) && props.file.size <= MAX_OFFICE_BYTES}>
        <Office url={url()} name={props.file.name} fallback={card()} />
      </Match>
      <Match when={kind() === "image"}>
        <ImageView {...props} fallback={card()} />
      </Match>
      <Match when={kind() === "video"}>
        <VideoView
          file={props.file}
          url={url()}
          poster={thumbnailUrl({ folder: props.folder, entry: props.file, size: 1024 })}
          fallback={<FailedPreview file={props.file} url={url()} unsupported={texts().unsupportedVideo} />}
        />
      </Match>
      <Match when={kind() === "audio"}>
        <AudioView file={props.file} url={url()} />
      </Match>
    </Switch>
  );
}

function AudioView(props: { file: Entry; url: string }) {
  const [isBroken, setBroken] = createSignal(false);
  return (
    <Show when={!isBroken()} fallback={<FailedPreview {...props} />}>
      <FileCard {...props}>
        <audio
          src={props.url}
          controls
          preload="metadata"
          aria-label={props.file.name}
          onError={() => setBroken(true)}
        />
      </FileCard>
    </Show>
  );
}

/**
 * Explains why a preview failed. Browsers report a failed download just like an unsupported format, so this
 * checks whether the server can send the file before it blames the format.
 */
function FailedPreview(props: { file: Entry; url: string; unsupported?: string }) {
  const [reason, setReason] = createSignal<string>();
  onMount(async () => {
    try {
      if (props.file.size > 0) await checkContent(props.url);
      setReason(props.unsupported ?? texts().noPreview);
    } catch (error) {
      setReason((error as Error).message);
    }
  });
  return (
    <FileCard file={props.file} url={props.url}>
      <p role="status">{reason()}</p>
    </FileCard>
  );
}

/** The fallback for a file that cannot be previewed. */
function FileCard(props: { file: Entry; url: string; children?: JSX.Element }) {
  return (
    <div class="card">
      <Icon {...iconOf(props.file)} />
      <p class="strong">{displayName(props.file.name)}</p>
      <p class="muted">{formatSize(props.file.size)}</p>
      <Show when={props.children} fallback={<p class="muted">{texts().noPreview}</p>}>
        {props.children}
      </Show>
      <div class="row">
        <Show when={kindOf(props.file) === "pdf"}>
          <a class="btn cta" href={props.url} target="_blank" rel="noopener">
            {texts().open}
          </a>
        </Show>
        <a class="btn" href={props.url} download={props.file.name}>
          {texts().download}
        </a>
      </div>
    </div>
  );
}

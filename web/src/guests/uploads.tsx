// Uploads through a share link, with the members' queue and a list of which files have arrived.

import { For, Show, createEffect, createSignal, untrack } from "solid-js";
import { Problem } from "../api/client";
import { checkConnection } from "../api/events";
import { Icon } from "../components/icon";
import { displayName } from "../files/paths";
import { formatSize } from "../format";
import { coreTexts } from "../i18n";
import { choose, setShownFolder, shownFolder } from "../uploads/add";
import { DropZone } from "../uploads/drop-zone";
import { uploadQueue } from "../uploads/instance";
import { createBatchStore } from "../uploads/interrupted";
import { createRetry } from "../uploads/retry";
import { uploadOnce } from "../uploads/tus";
import { ActiveFiles, Interrupted, RejectedFiles, Summary } from "../uploads/uploads";
import { CardPage, WidePage, describeLink, token, type GuestLink } from "./layout";
import { problem } from "./link";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().guests.uploads;

/** Further files are only counted. */
const MAX_LISTED_FILES = 1000;
/** Starts the keys in `sessionStorage` that stand for files that this tab has sent. */
const SENT_PREFIX = "sent\n";

interface ArrivedFile {
  file: File;
  wasSentEarlier: boolean;
}

export const addFiles = () => choose(shownFolder()!, "files");

/** The page of a link that only accepts uploads. */
export function UploadPage(props: { link: GuestLink }) {
  return (
    <Show
      when={props.link.accepts_uploads}
      fallback={<CardPage title={texts().full} text={texts().newLink(props.link.by)} />}
    >
      <WidePage title={texts().title(displayName(props.link.name))} text={describeLink(props.link)}>
        <div class="empty-state drop-area">
          <Icon name="upload" />
          <h2 class="desktop-only">{texts().drop}</h2>
          <button class="btn cta" onClick={addFiles}>
            {texts().add}
          </button>
          <p class="small muted">{props.link.shows_uploads ? texts().shown : texts().privacy}</p>
        </div>
        <GuestUploads link={props.link} />
      </WidePage>
    </Show>
  );
}

/** Accepts dropped files, and shows the progress and the result of all uploads. */
export function GuestUploads(props: { link: GuestLink }) {
  const [arrived, setArrived] = createSignal<ArrivedFile[]>([]);
  const link = untrack(() => props.link);
  const queue = startQueue(link, (file) => setArrived((all) => [file, ...all]));
  const { interrupted, isSending, progress, rejected } = queue;
  setShownFolder({ project: token(), path: "", name: link.name });
  const isBusy = () => progress().files > progress().done + rejected().length;
  // The first files can arrive before the progress counts the others.
  const hasResult = () => !isBusy() && !isSending() && arrived().length + rejected().length > 0;

  // Once nothing is left to resume, adding a file again sends it again, because its owner may have deleted it.
  createEffect(() => {
    if (hasResult() && rejected().length + interrupted().length === 0) forgetSentFiles();
  });

  return (
    <>
      <DropZone />
      <Show when={isBusy() || hasResult() || interrupted().length > 0}>
        <section class="panel" aria-label={coreTexts().uploads.panel.uploads}>
          <h2 classList={{ "sr-only": !hasResult() }} aria-live="polite">
            {hasResult()
              ? texts().result(arrived().length, rejected().length)
              : coreTexts().uploads.panel.uploads}
          </h2>
          <Show when={isBusy()}>
            <Summary />
          </Show>
          <ul tabindex="0">
            <For each={interrupted()}>{(batch) => <Interrupted batch={batch} />}</For>
            <ActiveFiles />
            <RejectedFiles maxListed={MAX_LISTED_FILES} />
            <For each={arrived().slice(0, MAX_LISTED_FILES)}>
              {({ file, wasSentEarlier }) => (
                <li>
                  <Icon name="check" class="ok" />
                  <span class="truncate">{displayName(file.name)}</span>
                  <small class="muted num">
                    {formatSize(file.size)} · {wasSentEarlier ? texts().sentEarlier : texts().arrived}
                  </small>
                </li>
              )}
            </For>
          </ul>
        </section>
      </Show>
    </>
  );
}

/** Guests can neither look up files nor create folders. The server gives each file a free name instead. */
function startQueue(link: GuestLink, onArrived: (file: ArrivedFile) => void) {
  const running = new Map<string, Promise<void>>();
  return uploadQueue({
    trackFolders: (_, known) => ({
      known,
      lookup: async (paths) => paths.map(() => null),
      create: async () => {},
    }),
    uploadBundle: async () => [],
    retry: createRetry(checkConnection),
    store: createBatchStore(
      () => `link ${token()}`,
      () => problem()?.status !== 404,
    ),
    async upload(upload, signal, onProgress) {
      // Remember what this tab has sent, so that adding the same files after a reload creates no duplicates.
      const { project, path, file } = upload;
      const key = SENT_PREFIX + [project, path, file.size, file.lastModified].join("\n");
      // The same file may have been added twice.
      while (running.has(key)) await running.get(key)!.catch(() => {});
      const wasSentEarlier = sessionStorage.getItem(key) !== null;
      try {
        if (!wasSentEarlier) {
          running.set(key, uploadOnce(upload, signal, onProgress));
          await running.get(key);
        }
      } catch (error) {
        if (error instanceof Problem) error.message = explain(error, link.by);
        throw error;
      } finally {
        running.delete(key);
      }
      sessionStorage.setItem(key, "");
      onArrived({ file, wasSentEarlier });
    },
  });
}

function forgetSentFiles() {
  for (const key of Object.keys(sessionStorage)) {
    if (key.startsWith(SENT_PREFIX)) sessionStorage.removeItem(key);
  }
}

/** The members' error messages suggest steps that guests cannot take. */
function explain({ code, message }: Problem, sender: string): string {
  if (code === "quota-exceeded" || code === "no-space") return texts().noSpace(sender);
  if (code === "too-large" || code === "link-full") return `${texts().overLimit} ${texts().newLink(sender)}`;
  if (code === "link-expired") return `${featureTexts().guests.link.gone}. ${texts().newLink(sender)}`;
  return code === "invalid-credentials" ? texts().reload : message;
}

// Shows an earlier version of a file. It is a dialog, so that it can also open on top of the viewer.

import { Show, createEffect, createMemo, on, onMount } from "solid-js";
import { contentUrl } from "../api/client";
import type { Entry, Version } from "../api/types";
import { Icon } from "../components/icon";
import type { FolderParams } from "../files/folder";
import { isPicture } from "../files/kinds";
import { displayName } from "../files/paths";
import { formatDateTime } from "../format";
import { featureTexts } from "../i18n/features";
import { route } from "../router";
import { FileContent } from "./content";
import "./viewer.css";

const texts = () => featureTexts().viewer.controls;

interface VersionViewerProps {
  folder: FolderParams;
  entry: Entry;
  version: Version;
  /** Absent if the user cannot change the file. */
  onRestore?: () => void;
  onClose: () => void;
}

export function VersionViewer(props: VersionViewerProps) {
  let dialog!: HTMLDialogElement;
  onMount(() => dialog.showModal());
  const close = () => dialog.close();
  // The Back button, or a link in a Markdown file, changes the page underneath.
  createEffect(on(route, close, { defer: true }));

  // The version is requested by time, because its number changes when an older version is purged.
  const folder = () => ({ ...props.folder, at: props.version.since });
  const file = createMemo((): Entry => {
    const { size, modified_at } = props.version;
    return { ...props.entry, size, modified_at, media: null, locked_by: null };
  });
  const url = () => contentUrl(props.folder.project, props.entry.path, { at: props.version.since });
  const title = () => texts().version(formatDateTime(props.version.since));

  function restore() {
    props.onRestore!();
    close();
  }

  return (
    <dialog
      ref={dialog}
      class="viewer"
      classList={{ themed: !isPicture(file()) }}
      aria-label={title()}
      onClose={() => props.onClose()}
    >
      <header>
        <button class="btn icon" aria-label={texts().close} onClick={close}>
          <Icon name="left" />
        </button>
        <div class="grow">
          <p class="strong truncate">{displayName(props.entry.name)}</p>
          <p class="small muted truncate">{title()}</p>
        </div>
        <a
          class="btn icon"
          aria-label={texts().download}
          title={texts().download}
          href={url()}
          download={props.entry.name}
        >
          <Icon name="download" />
        </a>
        <Show when={props.onRestore}>
          <button class="btn cta" onClick={restore}>
            {texts().restore}
          </button>
        </Show>
      </header>
      <div class="viewer-content">
        <FileContent folder={folder()} file={file()} canWrite={false} onStep={() => {}} onClose={close} />
      </div>
    </dialog>
  );
}

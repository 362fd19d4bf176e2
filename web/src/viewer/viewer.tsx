// Shows one file in an overlay, with navigation to its neighbors. The list underneath keeps its state.

import { For, Show, createEffect, on, onCleanup, onMount, untrack } from "solid-js";
import { Portal } from "solid-js/web";
import { isGuest } from "../router";
import type { Entry } from "../api/types";
import { Details } from "../details/details";
import { isDetailsOpen, toggleDetails } from "../details/visibility";
import type { Commands } from "../files/commands";
import type { Folder } from "../files/folder";
import { dateOf, isPicture } from "../files/kinds";
import { displayName, nameOf, projectOf } from "../files/paths";
import { Thumbnail } from "../files/thumbnail";
import { formatDateTime } from "../format";
import { Icon } from "../components/icon";
import { attempt } from "../components/toasts";
import { isStarred } from "../starred/stars";
import { featureTexts } from "../i18n/features";
import { FileContent, isText } from "./content";
import { PreloadedNeighbors } from "./image";
import { createFileNavigation } from "./navigation";
import { closeFile, openFile, viewerName } from "./open-file";
import "./viewer.css";

const texts = () => featureTexts().viewer.controls;

interface ViewerProps {
  folder: Folder;
  commands: Commands;
  name: string;
  /** Selects a file in the list underneath. */
  onSelect: (index: number) => void;
}

export function Viewer(props: ViewerProps) {
  let stage!: HTMLDivElement;
  const navigation = createFileNavigation(
    untrack(() => props.folder),
    () => props.name,
  );
  trapFocus(() => stage);
  const selectCurrent = () => navigation.index() !== undefined && props.onSelect(navigation.index()!);
  // If the page underneath is also unmounting, its state must no longer be read.
  const pagePath = location.pathname;
  onCleanup(() => location.pathname === pagePath && selectCurrent());
  // The focus may have been inside the previous file's content.
  createEffect(on(navigation.file, () => document.activeElement === document.body && stage.focus()));

  const isEnd = (end: 0 | -1) => navigation.filmstrip().map(viewerName).at(end) === props.name;
  const folderOf = (file: Entry) => ({
    ...props.folder.params(),
    project: projectOf(file, props.folder.params().project),
  });
  const step = (direction: 1 | -1) =>
    attempt(async () => {
      const next = await navigation.next(direction);
      if (next) openFile(viewerName(next));
    });

  const remove = () =>
    attempt(async () => {
      const file = navigation.file();
      const next = (await navigation.next(1)) ?? (await navigation.next(-1));
      selectCurrent();
      props.commands.remove(file);
      if (next) openFile(viewerName(next));
      else closeFile();
    });

  function onKeyDown(event: KeyboardEvent) {
    // An earlier version is open on top of the file.
    if (document.querySelector("dialog[open]")) return;

    // Text fields and media controls handle their own keys.
    const handlesOwnKeys =
      (event.target as Element).matches("video, audio, textarea, input") && event.key !== "Escape";
    const keys: Record<string, () => void> = {
      ArrowLeft: () => step(-1),
      ArrowRight: () => step(1),
      Escape: closeFile,
      " ": closeFile,
      i: toggleDetails,
      Delete: () => props.commands.canWrite() && remove(),
    };
    const isOnButton = event.key === " " && event.target !== stage;
    if (
      handlesOwnKeys ||
      event.isComposing ||
      isOnButton ||
      event.ctrlKey ||
      event.metaKey ||
      !keys[event.key]
    )
      return;
    event.preventDefault();
    event.stopPropagation();
    keys[event.key]!();
  }

  return (
    <Portal>
      <div
        ref={stage}
        class="viewer"
        classList={{ themed: navigation.file() && !isPicture(navigation.file()!) }}
        role="dialog"
        aria-modal="true"
        aria-label={nameOf(props.name)}
        tabindex="-1"
        onKeyDown={onKeyDown}
      >
        <header>
          <button class="btn icon" aria-label={texts().close} onClick={closeFile}>
            <Icon name="left" />
          </button>
          <p class="grow truncate">
            <span class="strong">{displayName(nameOf(props.name))}</span>
            <Show when={navigation.file()}>
              {(file) => <small class="desktop-only">{formatDateTime(dateOf(file()))}</small>}
            </Show>
            <Show when={navigation.index() !== undefined}>
              <small class="desktop-only">
                {texts().position(navigation.index()! + 1, props.folder.total() ?? 0)}
              </small>
            </Show>
          </p>
          <Show when={navigation.file()}>
            {(file) =>
              isGuest() ? (
                <button class="btn cta" onClick={() => (selectCurrent(), props.commands.download(file()))}>
                  <Icon name="download" />
                  {texts().download}
                </button>
              ) : (
                <FileButtons {...props} file={file()} onSelect={selectCurrent} onRemove={remove} />
              )
            }
          </Show>
        </header>
        <div class="viewer-content">
          <button
            class="btn icon desktop-only"
            aria-label={texts().previous}
            aria-disabled={isEnd(0)}
            onClick={() => step(-1)}
          >
            <Icon name="left" />
          </button>
          <Show when={navigation.file()}>
            {(file) => (
              // A text file stays mounted while it is saved, and loads new versions itself.
              <Show when={isText(file()) ? file().path : `${file().id}/${file().version}`} keyed>
                <FileContent
                  folder={folderOf(file())}
                  file={file()}
                  canWrite={props.commands.canWrite()}
                  onStep={step}
                  onClose={closeFile}
                />
              </Show>
            )}
          </Show>
          <button
            class="btn icon desktop-only"
            aria-label={texts().next}
            aria-disabled={isEnd(-1)}
            onClick={() => step(1)}
          >
            <Icon name="right" />
          </button>
        </div>
        <Show when={isDetailsOpen() && navigation.file()}>
          {(file) => (
            <Details folder={folderOf(file())} entry={file()} canWrite={props.commands.canWrite()} />
          )}
        </Show>
        <Show when={navigation.file()}>
          {(file) => (
            <PreloadedNeighbors folder={props.folder.params()} files={navigation.filmstrip()} open={file()} />
          )}
        </Show>
        <Filmstrip folder={props.folder} files={navigation.filmstrip()} name={props.name} />
      </div>
    </Portal>
  );
}

function FileButtons(props: ViewerProps & { file: Entry; onSelect: () => void; onRemove: () => void }) {
  const hasStar = () => isStarred(projectOf(props.file, props.folder.params().project), props.file);
  return (
    <>
      <Show when={props.commands.canStar(props.file)}>
        <ToolbarButton name="star" isOn={hasStar()} onClick={() => props.commands.star(props.file)} />
      </Show>
      <Show when={props.commands.canShare(props.file)}>
        <ToolbarButton name="share" onClick={() => props.commands.share(props.file)} />
      </Show>
      <ToolbarButton
        name="download"
        onClick={() => (props.onSelect(), props.commands.download(props.file))}
      />
      <Show when={props.commands.canWrite()}>
        <ToolbarButton name="remove" onClick={props.onRemove} />
      </Show>
      <ToolbarButton name="details" isOn={isDetailsOpen()} onClick={toggleDetails} />
    </>
  );
}

const icons = {
  star: "star",
  share: "link",
  download: "download",
  remove: "trash",
  details: "details",
} as const;

function ToolbarButton(props: { name: keyof typeof icons; isOn?: boolean; onClick: () => void }) {
  return (
    <button
      class={`btn icon ${props.name}-button`}
      aria-label={texts()[props.name]}
      title={texts()[props.name]}
      aria-pressed={props.isOn}
      onClick={() => props.onClick()}
    >
      <Icon name={icons[props.name]} />
    </button>
  );
}

function Filmstrip(props: { folder: Folder; files: Entry[]; name: string }) {
  let strip!: HTMLElement;
  createEffect(
    on([() => props.name, () => props.files], () => {
      const open = strip.querySelector<HTMLElement>("[aria-current]");
      if (open) strip.scrollLeft = open.offsetLeft - (strip.clientWidth - open.offsetWidth) / 2;
    }),
  );
  return (
    <nav ref={strip} class="filmstrip" aria-label={texts().others}>
      <For each={props.files}>
        {(file) => (
          <button
            tabindex="-1"
            aria-label={file.name}
            title={displayName(file.name)}
            data-caption={isPicture(file) ? undefined : displayName(file.name)}
            aria-current={viewerName(file) === props.name ? "true" : undefined}
            onClick={() => openFile(viewerName(file))}
          >
            <Thumbnail folder={props.folder.params()} entry={file} size={256} />
          </button>
        )}
      </For>
    </nav>
  );
}

/** Keeps the focus out of the page underneath, and restores it on close. */
function trapFocus(stage: () => HTMLElement) {
  const page = document.querySelector<HTMLElement>(".app");
  const previousFocus = document.activeElement as HTMLElement | null;
  onMount(() => {
    if (page) page.inert = true;
    stage().focus();
  });
  onCleanup(() => {
    if (page) page.inert = false;
    previousFocus?.focus?.();
  });
}

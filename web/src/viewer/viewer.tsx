// Shows one file over the page, and those before and after it. The list stays below as it was.

import { For, Show, createEffect, on, onCleanup, onMount } from "solid-js";
import { Portal } from "solid-js/web";
import type { Entry } from "../api/types";
import { Details } from "../details/details";
import { isDetailed, toggleDetails } from "../details/shown";
import type { Commands } from "../files/commands";
import type { Folder } from "../files/folder";
import { visible } from "../files/paths";
import { Thumbnail } from "../files/thumbnail";
import { moment, number } from "../format";
import { Icon } from "../parts/icon";
import { attempt } from "../parts/messages";
import { isStarred } from "../starred/stars";
import { words } from "../words";
import { FileContent, isText } from "./content";
import { createNeighbours } from "./neighbours";
import { closeFile, openFile } from "./opened";
import "./viewer.css";

const texts = words({
  en: {
    close: "Close",
    place: (at: number, total: number) => `${number(at)} of ${number(total)}`,
    previous: "Previous",
    next: "Next",
    download: "Download",
    star: "Star",
    share: "Share",
    remove: "Delete",
    details: "Details",
    others: "Other files",
  },
  de: {
    close: "Schließen",
    place: (at, total) => `${number(at)} von ${number(total)}`,
    previous: "Zurück",
    next: "Weiter",
    download: "Herunterladen",
    star: "Stern",
    share: "Teilen",
    remove: "Löschen",
    details: "Details",
    others: "Andere Dateien",
  },
});

interface ViewerProps {
  folder: Folder;
  commands: Commands;
  name: string;
  /** Selects a file in the page below. */
  pick: (place: number) => void;
}

export function Viewer(props: ViewerProps) {
  let stage!: HTMLDivElement;
  const near = createNeighbours(props.folder, () => props.name);
  coverPage(() => stage);
  const pick = () => near.place() !== undefined && props.pick(near.place()!);
  // If the page below goes, too, nothing of it may be read any more.
  const below = location.pathname;
  onCleanup(() => location.pathname === below && pick());
  // The focus may have been in the last file.
  createEffect(on(near.file, () => document.activeElement === document.body && stage.focus()));

  const isEnd = (end: 0 | -1) => near.strip().at(end)?.name === props.name;
  const step = (direction: 1 | -1) =>
    attempt(async () => {
      const next = await near.next(direction);
      if (next) openFile(next.name);
    });

  const remove = () =>
    attempt(async () => {
      const file = near.file();
      const next = (await near.next(1)) ?? (await near.next(-1));
      pick();
      props.commands.remove(file);
      if (next) openFile(next.name);
      else closeFile();
    });

  function onKeyDown(event: KeyboardEvent) {
    // A text, and the controls of a film or a sound, have keys of their own.
    const isOwn = (event.target as Element).matches("video, audio, textarea") && event.key !== "Escape";
    const keys: Record<string, () => void> = {
      ArrowLeft: () => step(-1),
      ArrowRight: () => step(1),
      Escape: closeFile,
      " ": closeFile,
      i: toggleDetails,
      Delete: () => props.commands.canWrite() && remove(),
    };
    const isOnButton = event.key === " " && event.target !== stage;
    if (isOwn || event.isComposing || isOnButton || event.ctrlKey || event.metaKey || !keys[event.key])
      return;
    event.preventDefault();
    event.stopPropagation();
    keys[event.key]!();
  }

  return (
    <Portal>
      <div
        ref={stage}
        class="stage"
        role="dialog"
        aria-modal="true"
        aria-label={props.name}
        tabindex="-1"
        onKeyDown={onKeyDown}
      >
        <header>
          <button class="btn icon" aria-label={texts().close} onClick={closeFile}>
            <Icon name="left" />
          </button>
          <p class="grow clip">
            <span class="strong">{visible(props.name)}</span>
            <Show when={near.file()}>
              {(file) => <small class="desk">{moment(file().modified_at)}</small>}
            </Show>
            <Show when={near.place() !== undefined}>
              <small class="desk">{texts().place(near.place()! + 1, props.folder.total() ?? 0)}</small>
            </Show>
          </p>
          <Show when={near.file()}>
            {(file) => <FileButtons {...props} file={file()} onPick={pick} onRemove={remove} />}
          </Show>
        </header>
        <div class="show">
          <button
            class="btn icon desk"
            aria-label={texts().previous}
            aria-disabled={isEnd(0)}
            onClick={() => step(-1)}
          >
            <Icon name="left" />
          </button>
          <Show when={near.file()}>
            {(file) => (
              // A text stays while it is saved, and follows new versions itself.
              <Show when={isText(file()) ? file().path : `${file().id}/${file().version}`} keyed>
                <FileContent
                  folder={props.folder.address()}
                  file={file()}
                  canWrite={props.commands.canWrite()}
                  onStep={step}
                  onClose={closeFile}
                />
              </Show>
            )}
          </Show>
          <button
            class="btn icon desk"
            aria-label={texts().next}
            aria-disabled={isEnd(-1)}
            onClick={() => step(1)}
          >
            <Icon name="right" />
          </button>
        </div>
        <Show when={isDetailed() && near.file()}>
          {(file) => (
            <Details folder={props.folder.address()} entry={file()} canWrite={props.commands.canWrite()} />
          )}
        </Show>
        <Strip folder={props.folder} files={near.strip()} name={props.name} />
      </div>
    </Portal>
  );
}

function FileButtons(props: ViewerProps & { file: Entry; onPick: () => void; onRemove: () => void }) {
  const hasStar = () => isStarred(props.folder.address().project, props.file);
  return (
    <>
      <Show when={props.commands.canWrite()}>
        <StageButton name="star" isOn={hasStar()} onClick={() => props.commands.star(props.file)} />
        <StageButton name="share" onClick={() => props.commands.share(props.file)} />
      </Show>
      <StageButton name="download" onClick={() => (props.onPick(), props.commands.download(props.file))} />
      <Show when={props.commands.canWrite()}>
        <StageButton name="remove" onClick={props.onRemove} />
      </Show>
      <StageButton name="details" isOn={isDetailed()} onClick={toggleDetails} />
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

function StageButton(props: { name: keyof typeof icons; isOn?: boolean; onClick: () => void }) {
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

/** The film strip. */
function Strip(props: { folder: Folder; files: Entry[]; name: string }) {
  let strip!: HTMLElement;
  createEffect(
    on([() => props.name, () => props.files], () => {
      const open = strip.querySelector<HTMLElement>("[aria-current]");
      if (open) strip.scrollLeft = open.offsetLeft - (strip.clientWidth - open.offsetWidth) / 2;
    }),
  );
  return (
    <nav ref={strip} class="reel" aria-label={texts().others}>
      <For each={props.files}>
        {(file) => (
          <button
            tabindex="-1"
            aria-label={file.name}
            aria-current={file.name === props.name ? "true" : undefined}
            onClick={() => openFile(file.name)}
          >
            <Thumbnail folder={props.folder.address()} entry={file} edge={256} />
          </button>
        )}
      </For>
    </nav>
  );
}

/** Keeps the focus out of the page below, and gives it back at the end. */
function coverPage(stage: () => HTMLElement) {
  const page = document.querySelector<HTMLElement>(".app");
  const last = document.activeElement as HTMLElement | null;
  onMount(() => {
    if (page) page.inert = true;
    stage().focus();
  });
  onCleanup(() => {
    if (page) page.inert = false;
    last?.focus?.();
  });
}

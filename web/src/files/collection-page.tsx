// A list of entries from several folders and projects, with the same shortcuts and commands as a folder.

import { Match, Switch, createSignal, untrack, type Component, type JSX } from "solid-js";
import { Dynamic } from "solid-js/web";
import type { Entry, PlacedEntry } from "../api/types";
import { findProject, isWritable } from "../layout/projects";
import { openMenu, type Command } from "../components/menu";
import { attempt } from "../components/toasts";
import type { ListHandle } from "../components/virtual-list";
import { Skeleton, EmptyState, ErrorState } from "../components/states";
import { featureTexts } from "../i18n/features";
import type { GalleryProps } from "../photos/gallery";
import { rename } from "./changes";
import { createCommands, type Commands } from "./commands";
import { createDrag } from "./drag";
import type { Folder } from "./folder";
import { createListKeyboard } from "./keyboard";
import { FileList } from "./list";
import { SelectionBar } from "./selection-bar";
import { openEntry, formatLocation, showInFolder } from "./locations";
import { createSelection } from "./selection";

const texts = () => featureTexts().files.collectionPage;

interface CollectionPageProps {
  collection: Folder;
  title: string;
  /** Shown below the title. */
  subtitle?: JSX.Element;
  /** Shown beside the title. */
  actions?: JSX.Element;
  /** The empty state. */
  empty: { title: string; text?: string };
  /** Shows the entries in place of the list. */
  view?: Component<GalleryProps & { commands: Commands; onSelect: (index: number) => void }>;
  /** Opens an entry. By default, it opens in its folder. */
  onOpen?: (entry: Entry) => void;
}

export function CollectionPage(props: CollectionPageProps) {
  const folder = untrack(() => props.collection);
  const selection = createSelection(folder);
  const drag = createDrag(() => "");
  const [renaming, setRenaming] = createSignal<string>();
  let listHandle: ListHandle | undefined;
  const open = (entry: Entry) => (props.onOpen ?? openEntry)(entry as PlacedEntry);
  const canWrite = (entry: Entry) => isWritable(findProject(entry.project!));
  const baseCommands = createCommands({
    folder,
    selection,
    canWrite: () =>
      [...selection.entries(), folder.row(selection.active())].every((entry) => !entry || canWrite(entry)),
    open,
    rename: (entry) => setRenaming(entry.id),
  });

  function forEntry(entry: Entry): Command[] {
    const run = () => showInFolder(entry as PlacedEntry);
    return [{ name: texts().inFolder, icon: "folder", run }, ...baseCommands.forEntry(entry)];
  }

  const commands: Commands = { ...baseCommands, forEntry, newFolder() {} };
  const keys = createListKeyboard({ folder, selection, commands, open, listHandle: () => listHandle });

  function finishRename(entry: Entry, name: string | undefined) {
    setRenaming(undefined);
    if (name) attempt(() => rename(entry.project!, entry, name));
    document.querySelector<HTMLElement>(".list, .gallery")?.focus();
  }

  return (
    <>
      <header class="page-header">
        <div class="bar">
          <h1 class="grow truncate">{props.title}</h1>
          {props.actions}
        </div>
        <p class="small muted row wrap">{props.subtitle}</p>
      </header>
      <SelectionBar selection={selection} commands={commands} />
      <Switch>
        <Match when={folder.problem()}>
          {(problem) => <ErrorState problem={problem()} onRetry={folder.reload} />}
        </Match>
        <Match when={folder.total() === undefined}>
          <Skeleton />
        </Match>
        <Match when={folder.total() === 0}>
          <EmptyState {...props.empty} />
        </Match>
        <Match when={props.view}>
          <Dynamic
            component={props.view}
            folder={folder}
            selection={selection}
            commands={commands}
            total={folder.total()!}
            onHandle={(handle: ListHandle) => (listHandle = handle)}
            onKeyDown={keys}
            onOpen={open}
            onMenu={(event: MouseEvent, entry: Entry) => openMenu(event, entry.name, forEntry(entry))}
            onSelect={(index: number) => (
              selection.selectOnly(index, false),
              listHandle?.scrollToIndex(index)
            )}
            renaming={renaming()}
            onRename={finishRename}
          />
        </Match>
        <Match when={folder.total()}>
          {(total) => (
            <FileList
              folder={folder}
              selection={selection}
              drag={drag}
              total={total()}
              onHandle={(rows) => (listHandle = rows)}
              onKeyDown={keys}
              onOpen={open}
              onMenu={(event, entry) => openMenu(event, entry.name, forEntry(entry))}
              renaming={renaming()}
              onRename={finishRename}
              subtitleOf={(entry) => formatLocation(entry as PlacedEntry)}
            />
          )}
        </Match>
      </Switch>
    </>
  );
}

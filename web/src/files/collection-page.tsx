// A list of entries of several folders and projects, with the same keys and commands as that of a folder.

import { Match, Switch, createSignal, type JSX } from "solid-js";
import type { Entry, PlacedEntry } from "../api/types";
import { projectCalled } from "../frame/projects";
import { openMenu, type Command } from "../parts/menu";
import { attempt } from "../parts/messages";
import type { RowsView } from "../parts/rows";
import { Bones, Empty, Failed } from "../parts/states";
import { words } from "../words";
import { rename } from "./changes";
import type { Collection } from "./collection";
import { createCommands, type Commands } from "./commands";
import { createDrag } from "./drag";
import { createKeys } from "./keys";
import { List } from "./list";
import { PickedBar } from "./picked-bar";
import { openEntry, placeText, showInFolder } from "./places";
import { createSelection } from "./selection";

const texts = words({
  en: { inFolder: "Show in its folder" },
  de: { inFolder: "Im Ordner zeigen" },
});

interface CollectionPageProps {
  collection: Collection;
  title: string;
  /** What stands below the title. */
  about?: JSX.Element;
  /** What the page says without entries. */
  empty: { title: string; text?: string };
}

export function CollectionPage(props: CollectionPageProps) {
  const folder = props.collection;
  const selection = createSelection(folder);
  const drag = createDrag(() => "");
  const [renaming, setRenaming] = createSignal<string>();
  let view: RowsView | undefined;
  const open = (entry: Entry) => openEntry(entry as PlacedEntry);
  const canWrite = (entry: Entry) => projectCalled(entry.project!)?.role !== "viewer";
  const own = createCommands({
    folder,
    selection,
    canWrite: () =>
      [...selection.entries(), folder.row(selection.active())].every((one) => !one || canWrite(one)),
    open,
    rename: (entry) => setRenaming(entry.id),
  });

  function of(entry: Entry): Command[] {
    const run = () => showInFolder(entry as PlacedEntry);
    return [{ name: texts().inFolder, icon: "folder", run }, ...own.of(entry)];
  }

  const commands: Commands = { ...own, of, newFolder() {} };
  const keys = createKeys({ folder, selection, commands, open, view: () => view });

  function endRename(entry: Entry, name: string | undefined) {
    setRenaming(undefined);
    if (name) attempt(() => rename(entry.project!, entry, name));
    document.querySelector<HTMLElement>(".list")?.focus();
  }

  return (
    <>
      <header class="head">
        <h1 class="clip">{props.title}</h1>
        <p class="small dim row wrap">{props.about}</p>
      </header>
      <PickedBar selection={selection} commands={commands} />
      <Switch>
        <Match when={folder.problem()}>
          {(problem) => <Failed problem={problem()} onRetry={folder.reload} />}
        </Match>
        <Match when={folder.total() === undefined}>
          <Bones />
        </Match>
        <Match when={folder.total() === 0}>
          <Empty {...props.empty} />
        </Match>
        <Match when={folder.total()}>
          {(total) => (
            <List
              folder={folder}
              selection={selection}
              drag={drag}
              total={total()}
              view={(rows) => (view = rows)}
              onKeyDown={keys}
              onOpen={open}
              onMenu={(event, entry) => openMenu(event, entry.name, of(entry))}
              renaming={renaming()}
              onRename={endRename}
              placeOf={(entry) => placeText(entry as PlacedEntry)}
            />
          )}
        </Match>
      </Switch>
    </>
  );
}

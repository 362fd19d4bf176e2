// The files of a folder: the start page.

import { Match, Show, Switch, createEffect, createMemo, createSignal, lazy, onCleanup } from "solid-js";
import { address, go, goWith, toFolder } from "../address";
import type { Entry } from "../api/types";
import { isDetailed, toggleDetails } from "../details/shown";
import { projectCalled } from "../frame/projects";
import { offerAdditions } from "../frame/tabs";
import { Bones, Empty, Failed } from "../parts/states";
import type { RowsView } from "../parts/rows";
import { attempt } from "../parts/messages";
import { openMenu } from "../parts/menu";
import { openFile, openedFile } from "../viewer/opened";
import { setShownFolder } from "../uploads/add";
import { words } from "../words";
import { rename } from "./changes";
import { createCommands, type Commands } from "./commands";
import { createDrag } from "./drag";
import { createFolder, type FolderAddress, type SortKey } from "./folder";
import { FolderHead } from "./folder-head";
import { createKeys } from "./keys";
import { List } from "./list";
import { PickedBar } from "./picked-bar";
import { nameOf } from "./paths";
import { createSelection } from "./selection";

const Viewer = lazy(async () => ({ default: (await import("../viewer/viewer")).Viewer }));
const Wall = lazy(async () => ({ default: (await import("../photos/wall")).Wall }));
const DetailsPane = lazy(async () => ({ default: (await import("../details/pane")).DetailsPane }));

const texts = words({
  en: {
    empty: "Nothing here yet",
    drop: "Drop files or whole folders anywhere on this page.",
    add: "Add files",
    newFolder: "New folder",
  },
  de: {
    empty: "Hier ist noch nichts",
    drop: "Ziehe Dateien oder ganze Ordner auf diese Seite.",
    add: "Dateien hinzufügen",
    newFolder: "Neuer Ordner",
  },
});

export function FilesPage() {
  const name = () => address().steps[1]!;
  const project = createMemo(() => projectCalled(name()));
  const path = () => address().steps.slice(2).join("/");
  const isWall = () => address().query.get("view") === "wall";
  const toggleView = () => goWith({ view: isWall() ? undefined : "wall" }, { replace: true });
  const folder = createFolder(
    createMemo(
      (): FolderAddress => ({
        project: project()?.id ?? name(),
        path: path(),
        sort: isWall() ? "modified_at" : ((address().query.get("sort") ?? "name") as SortKey),
        order: isWall() || address().query.get("order") === "desc" ? "desc" : "asc",
      }),
      undefined,
      { equals: (one, other) => JSON.stringify(one) === JSON.stringify(other) },
    ),
  );
  const selection = createSelection(folder);
  const drag = createDrag(() => folder.address().project);
  const [renaming, setRenaming] = createSignal<string>();
  let view: RowsView | undefined;

  function open(entry: Entry) {
    if (entry.type === "folder") go(toFolder(name(), entry.path));
    else openFile(entry.name);
  }

  const canWrite = () => (project()?.role ?? "viewer") !== "viewer";
  createEffect(() => {
    const shown = { project: folder.address().project, path: path(), name: nameOf(path()) || name() };
    setShownFolder(canWrite() && !folder.address().at ? shown : undefined);
  });
  onCleanup(() => setShownFolder(undefined));

  const commands = createCommands({
    folder,
    selection,
    canWrite,
    open,
    rename: (entry) => setRenaming(entry.id),
    showDetails: () => isDetailed() || toggleDetails(),
  });
  offerAdditions(() => (commands.canWrite() ? commands.additions() : []));
  const keys = createKeys({ folder, selection, commands, open, view: () => view, toggleView });

  function pick(place: number) {
    // With a selection, the next tap would add to it instead of opening a file.
    selection.only(place, !matchMedia("(pointer: coarse)").matches);
    view?.show(place);
  }

  function endRename(entry: Entry, next: string | undefined) {
    setRenaming(undefined);
    if (next) attempt(() => rename(folder.address().project, entry, next));
    document.querySelector<HTMLElement>(".list")?.focus();
  }

  return (
    <>
      <FolderHead
        project={name()}
        folder={folder}
        commands={commands}
        selection={selection}
        isWall={isWall()}
        onView={toggleView}
      />
      <PickedBar selection={selection} commands={commands} />
      <Switch>
        <Match when={folder.problem()}>
          {(problem) => <Failed problem={problem()} onRetry={folder.reload} />}
        </Match>
        <Match when={folder.total() === undefined}>
          <Bones />
        </Match>
        <Match when={folder.total() === 0}>
          <EmptyFolder commands={commands} />
        </Match>
        <Match when={isWall()}>
          <Wall
            folder={folder}
            selection={selection}
            total={folder.total()!}
            view={(wall) => (view = wall)}
            onKeyDown={keys}
            onOpen={open}
            onMenu={(event, entry) => openMenu(event, entry.name, commands.of(entry))}
          />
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
              onMenu={(event, entry) => openMenu(event, entry.name, commands.of(entry))}
              renaming={renaming()}
              onRename={endRename}
            />
          )}
        </Match>
      </Switch>
      <Show when={isDetailed() && !openedFile()}>
        <DetailsPane folder={folder} selection={selection} canWrite={commands.canWrite()} />
      </Show>
      <Show when={openedFile()}>
        {(name) => <Viewer folder={folder} commands={commands} name={name()} pick={pick} />}
      </Show>
    </>
  );
}

function EmptyFolder(props: { commands: Commands }) {
  return (
    <Empty title={texts().empty}>
      <Show when={props.commands.canWrite()}>
        <p class="dim desk">{texts().drop}</p>
        <div class="row">
          <button class="btn cta" onClick={props.commands.addFiles}>
            {texts().add}
          </button>
          <button class="btn" onClick={props.commands.newFolder}>
            {texts().newFolder}
          </button>
        </div>
      </Show>
    </Empty>
  );
}

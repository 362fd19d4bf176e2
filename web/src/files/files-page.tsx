// The start page: the files in a folder.

import { Match, Show, Switch, createEffect, createMemo, createSignal, lazy, onCleanup } from "solid-js";
import { route, navigate, folderUrl, pageUrl } from "../router";
import type { Entry } from "../api/types";
import { isDetailsOpen, toggleDetails } from "../details/visibility";
import { findProject, isWritable } from "../layout/projects";
import { provideAddCommands } from "../layout/tab-bar";
import { Skeleton, EmptyState, ErrorState } from "../components/states";
import type { ListHandle } from "../components/virtual-list";
import { attempt } from "../components/toasts";
import { openMenu } from "../components/menu";
import { openFile, openFileName } from "../viewer/open-file";
import { setShownFolder } from "../uploads/add";
import { coreTexts } from "../i18n";
import { rename } from "./changes";
import { createCommands, type Commands } from "./commands";
import { createDrag } from "./drag";
import { createFolder, type FolderParams, type SortKey } from "./folder";
import { FolderHeader } from "./folder-header";
import { createListKeyboard } from "./keyboard";
import { FileList } from "./list";
import { SelectionBar } from "./selection-bar";
import { nameOf } from "./paths";
import { createSelection } from "./selection";
import { createFolderView } from "./view";

const Viewer = lazy(async () => ({ default: (await import("../viewer/viewer")).Viewer }));
const Gallery = lazy(async () => ({ default: (await import("../photos/gallery")).Gallery }));
const DetailsPane = lazy(async () => ({ default: (await import("../details/pane")).DetailsPane }));

const texts = () => coreTexts().files.page;

export function FilesPage() {
  const name = () => route().segments[1]!;
  const project = createMemo(() => findProject(name()));
  const path = () => route().segments.slice(2).join("/");
  const projectId = () => project()?.id ?? name();
  const { isGallery, toggle: toggleView, detectPhotos } = createFolderView(() => `${projectId()}/${path()}`);
  const params = createMemo(
    (): FolderParams => ({
      project: projectId(),
      path: path(),
      sort: isGallery() ? "taken_at" : ((route().query.get("sort") ?? "name") as SortKey),
      order: isGallery() || route().query.get("order") === "desc" ? "desc" : "asc",
    }),
    undefined,
    { equals: (a, b) => JSON.stringify(a) === JSON.stringify(b) },
  );
  const folder = createFolder(() => params());
  detectPhotos(folder);
  const selection = createSelection(folder);
  const drag = createDrag(() => folder.params().project);
  const [renaming, setRenaming] = createSignal<string>();
  let listHandle: ListHandle | undefined;

  function open(entry: Entry) {
    if (entry.type === "folder") navigate(folderUrl(name(), entry.path));
    else openFile(entry.name);
  }

  // The old address of a folder that has become a project leads to that project.
  createEffect(() => {
    const problem = folder.problem();
    if (problem?.code !== "moved-to-project" || !problem.params.name) return;
    navigate(pageUrl("p", ...problem.params.name.split("/")) + location.search, { replace: true });
  });

  const isMissing = () => folder.problem()?.code === "not-found";
  const hasLostAccess = () => isMissing() && !project();
  const canWrite = () => !isMissing() && isWritable(project());
  createEffect(() => {
    const uploadTarget = { project: folder.params().project, path: path(), name: nameOf(path()) || name() };
    setShownFolder(canWrite() && !folder.params().at ? uploadTarget : undefined);
  });
  onCleanup(() => setShownFolder(undefined));

  const commands = createCommands({
    folder,
    selection,
    canWrite,
    open,
    rename: (entry) => setRenaming(entry.id),
    showDetails: () => isDetailsOpen() || toggleDetails(),
  });
  provideAddCommands(() => (commands.canWrite() ? commands.addCommands() : []));
  const keys = createListKeyboard({
    folder,
    selection,
    commands,
    open,
    listHandle: () => listHandle,
    toggleView,
  });

  function selectAt(index: number) {
    // On touch screens, do not select: the next tap would extend the selection instead of opening a file.
    selection.selectOnly(index, !matchMedia("(pointer: coarse)").matches);
    listHandle?.scrollToIndex(index);
  }

  function finishRename(entry: Entry, next: string | undefined) {
    setRenaming(undefined);
    if (next) attempt(() => rename(folder.params().project, entry, next));
    document.querySelector<HTMLElement>(".list, .gallery")?.focus();
  }

  return (
    <>
      <FolderHeader
        project={name()}
        folder={folder}
        commands={commands}
        selection={selection}
        isGallery={isGallery()}
        onToggleView={toggleView}
      />
      <SelectionBar selection={selection} commands={commands} />
      <Switch>
        <Match when={isMissing()}>
          <EmptyState title={texts().missing} text={texts().missingHint}>
            <div class="row">
              <a class="btn cta" href={pageUrl("deleted")}>
                {coreTexts().layout.shell.deleted}
              </a>
              <a class="btn" href={project() ? folderUrl(name(), "") : pageUrl("")}>
                {texts().allFiles}
              </a>
            </div>
          </EmptyState>
        </Match>
        <Match when={folder.problem()?.code === "moved-to-project"}>
          <Skeleton />
        </Match>
        <Match when={folder.problem()}>
          {(problem) => <ErrorState problem={problem()} onRetry={folder.reload} />}
        </Match>
        <Match when={folder.total() === undefined}>
          <Skeleton />
        </Match>
        <Match when={folder.total() === 0}>
          <EmptyFolder commands={commands} />
        </Match>
        <Match when={isGallery()}>
          <Gallery
            folder={folder}
            selection={selection}
            total={folder.total()!}
            onHandle={(handle) => (listHandle = handle)}
            onKeyDown={keys}
            onOpen={open}
            onMenu={(event, entry) => openMenu(event, entry.name, commands.forEntry(entry))}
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
              onMenu={(event, entry) => openMenu(event, entry.name, commands.forEntry(entry))}
              renaming={renaming()}
              onRename={finishRename}
            />
          )}
        </Match>
      </Switch>
      <Show when={isDetailsOpen() && !openFileName()}>
        <DetailsPane folder={folder} selection={selection} canWrite={commands.canWrite()} />
      </Show>
      <Show when={!hasLostAccess() && openFileName()}>
        {(name) => <Viewer folder={folder} commands={commands} name={name()} onSelect={selectAt} />}
      </Show>
    </>
  );
}

function EmptyFolder(props: { commands: Commands }) {
  return (
    <EmptyState title={texts().empty}>
      <Show when={props.commands.canWrite()}>
        <p class="muted desktop-only">{texts().drop}</p>
        <div class="row">
          <button class="btn cta" onClick={() => props.commands.addFiles()}>
            {texts().add}
          </button>
          <button class="btn" onClick={() => props.commands.newFolder()}>
            {texts().newFolder}
          </button>
        </div>
      </Show>
    </EmptyState>
  );
}

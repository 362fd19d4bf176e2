// Shows a folder at a point in time. Entries can be opened, downloaded and restored, but not changed.

import { Match, Show, Switch, createMemo, createResource, onCleanup } from "solid-js";
import { route, navigate, updateQuery, folderUrl } from "../router";
import { contentUrl } from "../api/client";
import type { Entry } from "../api/types";
import { Breadcrumbs, folderName } from "../files/breadcrumbs";
import type { Drag } from "../files/drag";
import type { SortKey } from "../files/folder";
import { createListKeyboard } from "../files/keyboard";
import { FileList } from "../files/list";
import { SelectionBar } from "../files/selection-bar";
import { createSelection } from "../files/selection";
import { findProject, isWritable } from "../layout/projects";
import { Icon } from "../components/icon";
import { latestValue } from "../components/latest-value";
import { openMenu } from "../components/menu";
import type { ListHandle } from "../components/virtual-list";
import { shortcutOf } from "../components/shortcuts";
import { Skeleton, EmptyState, ErrorState } from "../components/states";
import { featureTexts } from "../i18n/features";
import { describeDifference } from "./differences";
import { loadMoments } from "./moments";
import { createHistoryCommands } from "./commands";
import { createSnapshot, type SnapshotParams } from "./snapshot";
import { RestoreButtons } from "./restore-buttons";
import { Timeline, adjacentMoments } from "./timeline";
import "./history.css";

const texts = () => featureTexts().history.page;

/** Snapshots do not support drag and drop. */
const noDrag: Drag = {
  targetKey: () => undefined,
  start: (event) => event.preventDefault(),
  rowHandlers: () => ({ onDragOver() {}, onDragLeave: () => undefined, onDrop() {} }),
};

/** Shows the folder at another time. `undefined` means the present. */
const goToTime = (at: string | undefined) => updateQuery({ at }, { replace: true });

export default function HistoryPage() {
  const name = () => route().segments[1]!;
  const project = createMemo(() => findProject(name()));
  const folderParams = createMemo(paramsFromRoute, undefined, { equals: isSame });
  const folder = createSnapshot(() => folderParams());
  const selection = createSelection(folder);
  const folderKey = createMemo(
    () => ({ id: folder.params().project, path: folder.params().path }),
    undefined,
    {
      equals: isSame,
    },
  );
  const [moments] = createResource(folderKey, ({ id, path }) => loadMoments(id, path));
  const canRestore = () => isWritable(project());
  const leave = () => goToTime(undefined);
  let listHandle: ListHandle | undefined;

  function open(entry: Entry) {
    const { project, at } = folder.params();
    if (entry.type === "folder") navigate(folderUrl(name(), entry.path, at));
    else window.open(contentUrl(project, entry.path, { at }), "_blank", "noopener");
  }

  const commands = createHistoryCommands({ folder, selection, canRestore, open, leave });
  const keys = createListKeyboard({ folder, selection, commands, open, listHandle: () => listHandle });
  handleKeys({
    Escape: () => (selection.selected().size > 0 ? selection.clear() : leave()),
    h: leave,
    ArrowLeft: () =>
      goToTime(adjacentMoments(latestValue(moments), folder.params().at).earlier ?? folder.params().at),
    ArrowRight: () => goToTime(adjacentMoments(latestValue(moments), folder.params().at).later),
  });

  return (
    <>
      <header class="page-header">
        <div class="bar">
          <div class="grow">
            <Breadcrumbs project={name()} folder={folder.params()} />
            <h1 class="truncate">{folderName(name(), folder.params().path)}</h1>
          </div>
          <Show when={canRestore() && folder.total()}>
            <span class="row desktop-only">
              <RestoreButtons folder={folder} selection={selection} />
            </span>
          </Show>
          <button class="btn icon" aria-label={texts().now} title={`${texts().now} (Esc)`} onClick={leave}>
            <Icon name="close" />
          </button>
        </div>
        <p>
          <span class="tag past">{texts().past}</span>
        </p>
      </header>
      <SelectionBar selection={selection} commands={commands} />
      <Timeline at={folder.params().at} history={latestValue(moments)} onSelect={goToTime} />
      <Switch>
        <Match when={folder.problem()}>
          {(problem) => <ErrorState problem={problem()} onRetry={folder.reload} />}
        </Match>
        <Match when={folder.total() === undefined}>
          <Skeleton />
        </Match>
        <Match when={folder.total() === 0}>
          <EmptyState title={texts().empty} />
        </Match>
        <Match when={folder.total()}>
          {(total) => (
            <div class="snapshot">
              <FileList
                folder={folder}
                selection={selection}
                drag={noDrag}
                total={total()}
                onHandle={(rows) => (listHandle = rows)}
                onKeyDown={keys}
                onOpen={open}
                onMenu={(event, entry) => openMenu(event, entry.name, commands.forEntry(entry))}
                renaming={undefined}
                onRename={() => {}}
                subtitleOf={(entry) => describeDifference(folder, entry)}
                isGone={(entry) => folder.compared(entry)?.now === null}
              />
            </div>
          )}
        </Match>
      </Switch>
      <Show when={canRestore() && folder.total()}>
        <div class="restore-bar phone-only">
          <RestoreButtons folder={folder} selection={selection} />
        </div>
      </Show>
    </>
  );
}

function paramsFromRoute(): SnapshotParams {
  const { segments: steps, query } = route();
  return {
    project: findProject(steps[1]!)?.id ?? steps[1]!,
    path: steps.slice(2).join("/"),
    sort: (query.get("sort") ?? "name") as SortKey,
    order: query.get("order") === "desc" ? "desc" : "asc",
    at: query.get("at")!,
  };
}

const isSame = (a: object, b: object) => JSON.stringify(a) === JSON.stringify(b);

/** Handles shortcuts wherever the focus is, except in inputs, dialogs and menus. */
function handleKeys(keys: Record<string, () => void>) {
  const onKeyDown = (event: KeyboardEvent) => {
    const command = keys[shortcutOf(event)];
    if (!command || event.shiftKey) return;
    event.preventDefault();
    event.stopPropagation();
    command();
  };
  // Use the capture phase to run before the list, which would only clear its selection.
  addEventListener("keydown", onKeyDown, true);
  onCleanup(() => removeEventListener("keydown", onKeyDown, true));
}

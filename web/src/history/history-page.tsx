// A folder as it was. Everything can be opened, downloaded and brought back, and nothing can be changed.

import { Match, Show, Switch, createMemo, createResource, onCleanup } from "solid-js";
import { address, go, goWith, toFolder } from "../address";
import { contentAddress } from "../api/call";
import type { Entry } from "../api/types";
import { Crumbs, folderName } from "../files/crumbs";
import type { Drag } from "../files/drag";
import type { SortKey } from "../files/folder";
import { createKeys } from "../files/keys";
import { List } from "../files/list";
import { PickedBar } from "../files/picked-bar";
import { createSelection } from "../files/selection";
import { projectCalled } from "../frame/projects";
import { Icon } from "../parts/icon";
import { loaded } from "../parts/loaded";
import { openMenu } from "../parts/menu";
import type { RowsView } from "../parts/rows";
import { shortcutOf } from "../parts/shortcuts";
import { Bones, Empty, Failed } from "../parts/states";
import { words } from "../words";
import { difference } from "./differences";
import { loadMoments } from "./moments";
import { createPastCommands } from "./past-commands";
import { createPastFolder, type PastAddress } from "./past-folder";
import { RestoreButtons } from "./restore-buttons";
import { TimeLine, neighbours } from "./time-line";
import "./past.css";

const texts = words({
  en: {
    past: "In the past · nothing here can be changed",
    now: "Back to now",
    empty: "Nothing was here",
  },
  de: {
    past: "Vergangenheit · hier lässt sich nichts ändern",
    now: "Zurück zu jetzt",
    empty: "Hier war nichts",
  },
});

/** Nothing moves in the past. */
const noDrag: Drag = {
  target: () => undefined,
  start: (event) => event.preventDefault(),
  onto: () => ({ onDragOver() {}, onDragLeave: () => undefined, onDrop() {} }),
};

/** Shows another time of the folder; `undefined` is now. */
const show = (at: string | undefined) => goWith({ at }, { replace: true });

export default function PastPage() {
  const name = () => address().steps[1]!;
  const project = createMemo(() => projectCalled(name()));
  const folder = createPastFolder(createMemo(addressShown, undefined, { equals: isSame }));
  const selection = createSelection(folder);
  const place = createMemo(() => ({ id: folder.address().project, path: folder.address().path }), undefined, {
    equals: isSame,
  });
  const [known] = createResource(place, ({ id, path }) => loadMoments(id, path));
  const canRestore = () => project() !== undefined && project()!.role !== "viewer";
  const leave = () => show(undefined);
  let view: RowsView | undefined;

  function open(entry: Entry) {
    const { project, at } = folder.address();
    if (entry.type === "folder") go(toFolder(name(), entry.path, at));
    else window.open(contentAddress(project, entry.path, { at }), "_blank", "noopener");
  }

  const commands = createPastCommands({ folder, selection, canRestore, open, leave });
  const keys = createKeys({ folder, selection, commands, open, view: () => view });
  handleKeys({
    Escape: () => (selection.picked().size > 0 ? selection.none() : leave()),
    h: leave,
    ArrowLeft: () => show(neighbours(loaded(known), folder.address().at).earlier ?? folder.address().at),
    ArrowRight: () => show(neighbours(loaded(known), folder.address().at).later),
  });

  return (
    <>
      <header class="head">
        <div class="bar">
          <div class="grow">
            <Crumbs project={name()} folder={folder.address()} />
            <h1 class="clip">{folderName(name(), folder.address().path)}</h1>
          </div>
          <Show when={canRestore() && folder.total()}>
            <span class="row desk">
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
      <PickedBar selection={selection} commands={commands} />
      <TimeLine at={folder.address().at} known={loaded(known)} onGo={show} />
      <Switch>
        <Match when={folder.problem()}>
          {(problem) => <Failed problem={problem()} onRetry={folder.reload} />}
        </Match>
        <Match when={folder.total() === undefined}>
          <Bones />
        </Match>
        <Match when={folder.total() === 0}>
          <Empty title={texts().empty} />
        </Match>
        <Match when={folder.total()}>
          {(total) => (
            <div class="then">
              <List
                folder={folder}
                selection={selection}
                drag={noDrag}
                total={total()}
                view={(rows) => (view = rows)}
                onKeyDown={keys}
                onOpen={open}
                onMenu={(event, entry) => openMenu(event, entry.name, commands.of(entry))}
                renaming={undefined}
                onRename={() => {}}
                placeOf={(entry) => difference(folder, entry)}
                isGone={(entry) => folder.compared(entry)?.now === null}
              />
            </div>
          )}
        </Match>
      </Switch>
      <Show when={canRestore() && folder.total()}>
        <div class="restore-bar phone">
          <RestoreButtons folder={folder} selection={selection} />
        </div>
      </Show>
    </>
  );
}

function addressShown(): PastAddress {
  const { steps, query } = address();
  return {
    project: projectCalled(steps[1]!)?.id ?? steps[1]!,
    path: steps.slice(2).join("/"),
    sort: (query.get("sort") ?? "name") as SortKey,
    order: query.get("order") === "desc" ? "desc" : "asc",
    at: query.get("at")!,
  };
}

const isSame = (one: object, other: object) => JSON.stringify(one) === JSON.stringify(other);

/** Handles keys wherever the focus is, except in fields, dialogs and menus. */
function handleKeys(keys: Record<string, () => void>) {
  const onKeyDown = (event: KeyboardEvent) => {
    const command = keys[shortcutOf(event)];
    if (!command || event.shiftKey) return;
    event.preventDefault();
    event.stopPropagation();
    command();
  };
  // Before the list, which would only give up its selection.
  addEventListener("keydown", onKeyDown, true);
  onCleanup(() => removeEventListener("keydown", onKeyDown, true));
}

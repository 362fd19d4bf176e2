// The keys of a list of files. `?` shows them all.

import { createEffect, on, onCleanup } from "solid-js";
import { go, toFolder } from "../address";
import type { Entry } from "../api/types";
import { toggleDetails } from "../details/shown";
import { projectCalled } from "../frame/projects";
import { attempt, say } from "../parts/messages";
import type { RowsView } from "../parts/rows";
import { shortcutOf } from "../parts/shortcuts";
import { handleClipboard } from "./clipboard";
import type { Commands } from "./commands";
import type { Folder, FolderAddress } from "./folder";
import { parentOf } from "./paths";
import type { Selection } from "./selection";

interface KeyTargets {
  folder: Folder;
  selection: Selection;
  commands: Commands;
  open: (entry: Entry) => void;
  view: () => RowsView | undefined;
  /** Shows the folder in another form, if there is one. */
  toggleView?: () => void;
}

const list = () => document.querySelector<HTMLElement>(".list, .wall");

/**
 * Returns the handler for keys while the list has the focus. Keys that need no entry work on the whole page,
 * also in an empty folder.
 */
export function createKeys({ folder, selection, commands, open, view, toggleView }: KeyTargets) {
  const active = () => folder.row(selection.active());
  /** The active entry, unless there is a selection to act on. */
  const alone = () => (selection.picked().size > 0 ? undefined : active());
  /** The beginning of a name, while one is typed after `'`. */
  let sought: string | undefined;
  let isInUse = false;

  function move(event: KeyboardEvent, to: number) {
    const index = Math.max(0, Math.min(to, (folder.total() ?? 1) - 1));
    view()?.show(index);
    if (event.shiftKey) void selection.extend(index);
    else selection.only(index, !event.ctrlKey);
  }

  function moves(key: string): number | undefined {
    const at = selection.active();
    const page = view()?.fitting() ?? 10;
    const total = folder.total() ?? 0;
    const targets: Record<string, number> = {
      ArrowDown: at + 1,
      ArrowUp: at - 1,
      PageDown: at + page,
      PageUp: at - page,
      Home: 0,
      End: total - 1,
    };
    return targets[key];
  }

  function seek(start: string | undefined) {
    if (start === undefined && sought === undefined) return;
    sought = start;
    say(start === undefined ? undefined : `${start}…`);
    if (!start) return;
    attempt(async () => {
      const index = await (await import("./jump")).placeStarting(folder, start);
      if (index === undefined || (sought ?? start) !== start) return;
      view()?.show(index);
      selection.only(index);
    });
  }

  const change = (command: () => void) => () => commands.canWrite() && command();
  const ofPage: Record<string, () => void> = {
    Backspace: () => up(folder.address()),
    Escape: selection.none,
    "Ctrl a": () => void selection.all(),
    "'": () => (list()?.focus(), seek("")),
    h: commands.lookBack,
    i: toggleDetails,
    n: change(commands.newFolder),
    s: change(() => commands.share(selection.entries()[0])),
    u: change(commands.addFiles),
    v: () => (toggleView?.(), keepFocus()),
  };
  const ofList: Record<string, () => void> = {
    ...ofPage,
    Enter: () => active() && open(active()!),
    " ": () => active()?.type === "file" && open(active()!),
    "Ctrl  ": () => selection.toggle(selection.active()),
    Delete: change(() => commands.remove(alone())),
    F2: change(() => active() && commands.rename(active()!)),
    m: change(() => commands.place("rename", alone())),
  };

  function onListKey(event: KeyboardEvent) {
    const to = moves(event.key);
    const command = ofList[shortcutOf(event)];
    isInUse = true;
    if (sought !== undefined && event.key === "Shift") return;
    const isTyped = sought !== undefined && event.key.length === 1 && !event.ctrlKey && !event.metaKey;
    seek(isTyped ? sought + event.key : undefined);
    if (to !== undefined) move(event, to);
    else if (event.key === "ContextMenu" || (event.key === "F10" && event.shiftKey)) openMenuOfActive();
    else if (command && !isTyped) command();
    else if (!isTyped) return;
    event.preventDefault();
    event.stopPropagation();
  }

  function onPageKey(event: KeyboardEvent) {
    const key = shortcutOf(event);
    const to = moves(key);
    if (to !== undefined && list()) {
      list()!.focus();
      move(event, key.startsWith("Arrow") ? selection.active() : to);
    } else if (ofPage[key]) ofPage[key]();
    else return;
    isInUse = true;
    event.preventDefault();
  }

  /** The list of another folder is another element, and the focus would be lost with the last one. */
  function keepFocus() {
    queueMicrotask(() => isInUse && document.activeElement === document.body && list()?.focus());
  }

  const stop = new AbortController();
  addEventListener("keydown", onPageKey, stop);
  addEventListener("pointerdown", () => (seek(undefined), (isInUse = false)), stop);
  onCleanup(() => stop.abort());
  createEffect(on(folder.total, keepFocus));
  handleClipboard({ folder, selection, commands }, stop.signal);
  return onListKey;
}

/** The browser would open the menu of the whole list, which has the focus. */
function openMenuOfActive() {
  const row = document.getElementById(list()!.getAttribute("aria-activedescendant")!);
  row?.dispatchEvent(new MouseEvent("contextmenu", { bubbles: true, cancelable: true }));
}

function up({ project, path, at }: FolderAddress) {
  if (path) go(toFolder(projectCalled(project)?.name ?? project, parentOf(path), at));
}

// Keyboard handling for a file list. `?` shows all shortcuts.

import { createEffect, on, onCleanup } from "solid-js";
import { isGuest, navigate, folderUrl } from "../router";
import type { Entry } from "../api/types";
import { toggleDetails } from "../details/visibility";
import { findProject } from "../layout/projects";
import { attempt, showHint } from "../components/toasts";
import type { ListHandle } from "../components/virtual-list";
import { shortcutOf } from "../components/shortcuts";
import { handleClipboard } from "./clipboard";
import type { Commands } from "./commands";
import type { Folder, FolderParams } from "./folder";
import { parentOf } from "./paths";
import type { Selection } from "./selection";

interface KeyboardContext {
  folder: Folder;
  selection: Selection;
  commands: Commands;
  open: (entry: Entry) => void;
  listHandle: () => ListHandle | undefined;
  /** Switches between list and gallery, if the page has both. */
  toggleView?: () => void;
}

const list = () => document.querySelector<HTMLElement>(".list, .gallery");

/**
 * Returns the key handler for the focused list. Shortcuts that need no entry work anywhere on the page, even
 * in an empty folder.
 */
export function createListKeyboard({
  folder,
  selection,
  commands,
  open,
  listHandle,
  toggleView,
}: KeyboardContext) {
  const active = () => folder.row(selection.active());
  /** The active entry, unless there is a selection to act on. */
  const activeIfNoSelection = () => (selection.selected().size > 0 ? undefined : active());
  /** The name prefix typed after `'`, while type-ahead is active. */
  let typeahead: string | undefined;
  let isUsingKeyboard = false;

  function move(event: KeyboardEvent, to: number) {
    const index = Math.max(0, Math.min(to, (folder.total() ?? 1) - 1));
    listHandle()?.scrollToIndex(index);
    if (event.shiftKey) void selection.extendTo(index);
    else selection.selectOnly(index, !event.ctrlKey);
  }

  function targetIndex(key: string): number | undefined {
    const current = selection.active();
    const page = listHandle()?.pageSize() ?? 10;
    const total = folder.total() ?? 0;
    const targets: Record<string, number> = {
      ArrowDown: current + 1,
      ArrowUp: current - 1,
      PageDown: current + page,
      PageUp: current - page,
      Home: 0,
      End: total - 1,
    };
    return targets[key];
  }

  function setTypeahead(prefix: string | undefined) {
    if (prefix === undefined && typeahead === undefined) return;
    typeahead = prefix;
    showHint(prefix === undefined ? undefined : `${prefix}…`);
    if (!prefix) return;
    attempt(async () => {
      const index = await (await import("./typeahead")).findIndexByPrefix(folder, prefix);
      if (index === undefined || (typeahead ?? prefix) !== prefix) return;
      listHandle()?.scrollToIndex(index);
      selection.selectOnly(index);
    });
  }

  const ifWritable = (command: () => void) => () => commands.canWrite() && command();
  const pageShortcuts: Record<string, () => void> = {
    Backspace: () => goToParent(folder.params()),
    Escape: selection.clear,
    "Ctrl a": () => void selection.selectAll(),
    "'": () => (list()?.focus(), setTypeahead("")),
    h: commands.openHistory,
    i: toggleDetails,
    n: ifWritable(commands.newFolder),
    s: commands.shareSelection,
    u: ifWritable(commands.addFiles),
    v: () => (toggleView?.(), keepFocus()),
  };
  const listShortcuts: Record<string, () => void> = {
    ...pageShortcuts,
    Enter: () => active() && open(active()!),
    " ": () => active()?.type === "file" && open(active()!),
    "Ctrl  ": () => selection.toggle(selection.active()),
    Delete: ifWritable(() => commands.remove(activeIfNoSelection())),
    F2: ifWritable(() => active() && commands.rename(active()!)),
    m: ifWritable(() => commands.moveOrCopy("rename", activeIfNoSelection())),
  };

  function onListKey(event: KeyboardEvent) {
    const to = targetIndex(event.key);
    const command = listShortcuts[shortcutOf(event)];
    isUsingKeyboard = true;
    if (typeahead !== undefined && event.key === "Shift") return;
    const isTypeahead = typeahead !== undefined && event.key.length === 1 && !event.ctrlKey && !event.metaKey;
    setTypeahead(isTypeahead ? typeahead + event.key : undefined);
    if (to !== undefined) move(event, to);
    else if (event.key === "ContextMenu" || (event.key === "F10" && event.shiftKey)) openActiveRowMenu();
    else if (command && !isTypeahead) command();
    else if (!isTypeahead) return;
    event.preventDefault();
    event.stopPropagation();
  }

  function onPageKey(event: KeyboardEvent) {
    const key = shortcutOf(event);
    const to = targetIndex(key);
    if (to !== undefined && list()) {
      list()!.focus();
      move(event, key.startsWith("Arrow") ? selection.active() : to);
    } else if (pageShortcuts[key]) pageShortcuts[key]();
    else return;
    isUsingKeyboard = true;
    event.preventDefault();
  }

  /** Each folder gets a new list element, so focus would be lost when the old one is removed. */
  function keepFocus() {
    queueMicrotask(() => isUsingKeyboard && document.activeElement === document.body && list()?.focus());
  }

  const controller = new AbortController();
  addEventListener("keydown", onPageKey, controller);
  addEventListener("pointerdown", () => (setTypeahead(undefined), (isUsingKeyboard = false)), controller);
  onCleanup(() => controller.abort());
  createEffect(on(folder.total, keepFocus));
  if (!isGuest()) handleClipboard({ folder, selection, commands }, controller.signal);
  return onListKey;
}

/**
 * Opens the active row's context menu. The browser would send the event to the list instead, because the list
 * has focus.
 */
function openActiveRowMenu() {
  const row = document.getElementById(list()!.getAttribute("aria-activedescendant")!);
  row?.dispatchEvent(new MouseEvent("contextmenu", { bubbles: true, cancelable: true }));
}

function goToParent({ project, path, at }: FolderParams) {
  if (path) navigate(folderUrl(findProject(project)?.name ?? project, parentOf(path), at));
}

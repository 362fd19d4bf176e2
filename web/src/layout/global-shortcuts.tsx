// Keyboard shortcuts that work on every page.

import { navigate, pageUrl } from "../router";
import { openDialog } from "../components/dialog";
import { attempt, undoLast } from "../components/toasts";
import { shortcutOf } from "../components/shortcuts";

/** The page that `G` followed by each key opens. */
const GO_TO_PAGES: Record<string, string> = { f: "", r: "recent", d: "devices" };

let lastKey = "";

export function handleGlobalShortcut(event: KeyboardEvent) {
  const key = shortcutOf(event);
  const page = lastKey === "g" ? GO_TO_PAGES[key] : undefined;
  const isInField = (event.target as Element).closest?.("input, textarea, [contenteditable]");
  lastKey = key;
  if (page !== undefined) navigate(pageUrl(page));
  else if (key === "?") showShortcuts();
  // Undo also works in the viewer, which can delete files.
  else if ((event.ctrlKey || event.metaKey) && event.key === "z" && !isInField) undoLast();
  else return;
  event.preventDefault();
}

/** Opens the list of keyboard shortcuts. */
export function showShortcuts() {
  attempt(async () => {
    const { ShortcutsDialog } = await import("./shortcuts-dialog");
    openDialog((close) => <ShortcutsDialog onClose={close} />);
  });
}

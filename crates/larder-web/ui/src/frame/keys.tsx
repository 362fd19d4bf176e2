// The keys that work on every page.

import { go, to } from "../address";
import { openDialog } from "../parts/dialog";
import { attempt, undoLast } from "../parts/messages";
import { shortcutOf } from "../parts/shortcuts";

/** Where `G` and a second key lead. */
const places: Record<string, string> = { f: "", r: "recent", d: "devices" };

let last = "";

export function onKeyDown(event: KeyboardEvent) {
  const key = shortcutOf(event);
  const place = last === "g" ? places[key] : undefined;
  const isInField = (event.target as Element).closest?.("input, textarea, [contenteditable]");
  last = key;
  if (place !== undefined) go(to(place));
  else if (key === "?") showKeys();
  // Also in the viewer, which can delete a file.
  else if ((event.ctrlKey || event.metaKey) && event.key === "z" && !isInField) undoLast();
  else return;
  event.preventDefault();
}

/** Shows all keys. */
export function showKeys() {
  attempt(async () => {
    const { KeysDialog } = await import("./keys-dialog");
    openDialog((close) => <KeysDialog onClose={close} />);
  });
}

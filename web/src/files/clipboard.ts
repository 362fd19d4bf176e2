// Copies, cuts and pastes entries. Files from outside of the page are pasted by `uploads/drop-zone.tsx`.

import type { Entry } from "../api/types";
import { attempt, say } from "../parts/messages";
import { isOfPage } from "../parts/shortcuts";
import { shownFolder } from "../uploads/add";
import { words } from "../words";
import { place } from "./changes";
import type { Commands } from "./commands";
import type { Folder } from "./folder";
import type { Selection } from "./selection";

const texts = words({
  en: { taken: "Open a folder, and paste with Ctrl V" },
  de: { taken: "Öffne einen Ordner, und füge mit Strg V ein" },
});

/** The clipboard of the system gets their names. As long as it has these, nothing else was copied. */
let taken: { op: "copy" | "rename"; project: string; entries: Entry[]; names: string } | undefined;

/** Handles the clipboard for a list, until `signal` ends that. */
export function handleClipboard(
  { folder, selection, commands }: { folder: Folder; selection: Selection; commands: Commands },
  signal: AbortSignal,
) {
  function take(event: ClipboardEvent) {
    const entries = selection.entries();
    const { project, at } = folder.address();
    const op = event.type === "cut" ? "rename" : "copy";
    if (!isOfPage(event) || String(getSelection()) || at || entries.length === 0) return;
    if (op === "rename" && !commands.canWrite()) return;
    taken = { op, project, entries, names: entries.map((entry) => entry.name).join(", ") };
    event.clipboardData!.setData("text/plain", taken.names);
    event.preventDefault();
    say(texts().taken);
  }

  function paste(event: ClipboardEvent) {
    const to = shownFolder();
    if (!to || !isOfPage(event) || !taken || event.clipboardData?.getData("text/plain") !== taken.names)
      return;
    const { op, project, entries } = taken;
    if (op === "rename") taken = undefined;
    attempt(() => place(op, project, entries, to));
  }

  addEventListener("copy", take, { signal });
  addEventListener("cut", take, { signal });
  addEventListener("paste", paste, { signal });
}

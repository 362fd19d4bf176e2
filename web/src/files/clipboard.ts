// Copy, cut and paste for entries. `uploads/drop-zone.tsx` handles files pasted from outside the page.

import type { Entry } from "../api/types";
import { attempt, showHint } from "../components/toasts";
import { isPageEvent } from "../components/shortcuts";
import { shownFolder } from "../uploads/add";
import { coreTexts } from "../i18n";
import { moveOrCopy } from "./changes";
import type { Commands } from "./commands";
import type { Folder } from "./folder";
import type { Selection } from "./selection";

const texts = () => coreTexts().files.clipboard;

/**
 * The copied or cut entries. Their names also go to the system clipboard, so that a paste can tell whether
 * the user has copied something else since.
 */
let clipboard: { op: "copy" | "rename"; project: string; entries: Entry[]; names: string } | undefined;

/** Handles clipboard events for a list until `signal` aborts. */
export function handleClipboard(
  { folder, selection, commands }: { folder: Folder; selection: Selection; commands: Commands },
  signal: AbortSignal,
) {
  function copyOrCut(event: ClipboardEvent) {
    const entries = selection.entries();
    const { project, at } = folder.params();
    const op = event.type === "cut" ? "rename" : "copy";
    if (!isPageEvent(event) || String(getSelection()) || at || entries.length === 0) return;
    if (op === "rename" && !commands.canWrite()) return;
    clipboard = { op, project, entries, names: entries.map((entry) => entry.name).join(", ") };
    event.clipboardData!.setData("text/plain", clipboard.names);
    event.preventDefault();
    showHint(texts().copied);
  }

  function paste(event: ClipboardEvent) {
    const to = shownFolder();
    if (
      !to ||
      !isPageEvent(event) ||
      !clipboard ||
      event.clipboardData?.getData("text/plain") !== clipboard.names
    )
      return;
    const pasted = clipboard;
    const { op, project, entries } = pasted;
    if (op === "rename") clipboard = undefined;
    attempt(async () => {
      const isDone = await moveOrCopy(op, project, entries, to);
      if (!isDone) clipboard ??= pasted;
    });
  }

  addEventListener("copy", copyOrCut, { signal });
  addEventListener("cut", copyOrCut, { signal });
  addEventListener("paste", paste, { signal });
}

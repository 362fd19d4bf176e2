// The commands for an entry in a snapshot, which is read-only.

import { contentUrl } from "../api/client";
import type { Entry } from "../api/types";
import { createCommands, type Commands } from "../files/commands";
import type { Selection } from "../files/selection";
import type { Command } from "../components/menu";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import type { Snapshot } from "./snapshot";
import { confirmAndRestore } from "./restore-buttons";

const texts = () => featureTexts().history.commands;

interface HistoryContext {
  folder: Snapshot;
  selection: Selection;
  canRestore: () => boolean;
  open: (entry: Entry) => void;
  leave: () => void;
}

export function createHistoryCommands({
  folder,
  selection,
  canRestore,
  open,
  leave,
}: HistoryContext): Commands {
  const targets = (entry?: Entry) => (entry && !selection.has(entry.id) ? [entry] : selection.entries());

  function download(entry?: Entry) {
    const { project, at } = folder.params();
    for (const file of targets(entry).filter(({ type }) => type !== "folder")) {
      const link = document.createElement("a");
      link.href = contentUrl(project, file.path, { at });
      link.download = file.name;
      link.click();
    }
  }

  function forEntry(entry: Entry): Command[] {
    function restore() {
      const entries = targets(entry);
      selection.clear();
      attempt(() => confirmAndRestore(folder, entries));
    }
    return [
      { name: texts().open, icon: "right", key: "↵", run: () => open(entry) },
      { name: texts().download, icon: "download", run: () => download(entry) },
      ...(canRestore() ? [{ name: texts().restore, icon: "back" as const, run: restore }] : []),
    ];
  }

  const baseCommands = createCommands({ folder, selection, canWrite: () => false, open, rename() {} });
  return { ...baseCommands, forEntry, download, openHistory: leave };
}

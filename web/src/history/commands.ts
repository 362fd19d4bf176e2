// What can be done with an entry of the past. Nothing changes it.

import { contentAddress } from "../api/call";
import type { Entry } from "../api/types";
import { createCommands, type Commands } from "../files/commands";
import type { Selection } from "../files/selection";
import type { Command } from "../parts/menu";
import { attempt } from "../parts/messages";
import { words } from "../words";
import type { PastFolder } from "./past-folder";
import { bringBack } from "./restore-buttons";

const texts = words({
  en: { open: "Open", download: "Download", restore: "Restore" },
  de: { open: "Öffnen", download: "Herunterladen", restore: "Wiederherstellen" },
});

interface PastPage {
  folder: PastFolder;
  selection: Selection;
  canRestore: () => boolean;
  open: (entry: Entry) => void;
  leave: () => void;
}

export function createPastCommands({ folder, selection, canRestore, open, leave }: PastPage): Commands {
  const chosen = (entry?: Entry) => (entry && !selection.has(entry.id) ? [entry] : selection.entries());

  function download(entry?: Entry) {
    const { project, at } = folder.address();
    for (const one of chosen(entry).filter(({ type }) => type !== "folder")) {
      const link = document.createElement("a");
      link.href = contentAddress(project, one.path, { at });
      link.download = one.name;
      link.click();
    }
  }

  function of(entry: Entry): Command[] {
    function restore() {
      const entries = chosen(entry);
      selection.none();
      attempt(() => bringBack(folder, entries));
    }
    return [
      { name: texts().open, icon: "right", key: "↵", run: () => open(entry) },
      { name: texts().download, icon: "download", run: () => download(entry) },
      ...(canRestore() ? [{ name: texts().restore, icon: "back" as const, run: restore }] : []),
    ];
  }

  const present = createCommands({ folder, selection, canWrite: () => false, open, rename() {} });
  return { ...present, of, download, lookBack: leave };
}

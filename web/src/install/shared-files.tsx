// Asks where the files go that another app of the phone has shared.

import { createEffect, createRoot } from "solid-js";
import { go, toFolder } from "../address";
import type { Target } from "../files/changes";
import { FolderPicker } from "../files/folder-picker";
import { nameOf, visible } from "../files/paths";
import { projectCalled, projects } from "../frame/projects";
import { openDialog } from "../parts/dialog";
import { attempt } from "../parts/messages";
import { add } from "../uploads/add";
import { words } from "../words";

const texts = words({
  en: {
    title: (n: number, name: string) => (n === 1 ? `Add “${name}”` : `Add “${name}” and ${n - 1} more`),
    here: "Add here",
  },
  de: {
    title: (n, name) => (n === 1 ? `„${name}“ hinzufügen` : `„${name}“ und ${n - 1} weitere hinzufügen`),
    here: "Hier ablegen",
  },
});

/** Lets the user choose a folder for `files`, after the log-in if one is needed. */
export function offer(shared: File[]) {
  // Their names come from outside, and must not lead into other folders.
  const files = shared.map(
    (file) => new File([file], nameOf(file.name), { type: file.type, lastModified: file.lastModified }),
  );

  function send(target: Target) {
    go(toFolder(projectCalled(target.project)?.name ?? target.project, target.path));
    attempt(() => add({ files, entries: [], handles: [] }, target));
  }

  createRoot((end) =>
    createEffect(() => {
      const first = projects()[0];
      if (!first) return;
      end();
      openDialog((close) => (
        <FolderPicker
          title={texts().title(files.length, visible(files[0]!.name))}
          button={texts().here}
          start={{ project: first.id, path: "" }}
          onChoose={send}
          onClose={close}
        />
      ));
    }),
  );
}

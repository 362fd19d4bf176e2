// Asks where to upload files that another app on the phone has shared.

import { createEffect, createRoot } from "solid-js";
import { navigate, folderUrl } from "../router";
import type { Target } from "../files/apply-changes";
import { FolderPicker } from "../files/folder-picker";
import { nameOf, displayName } from "../files/paths";
import { findProject, projects } from "../layout/projects";
import { openDialog } from "../components/dialog";
import { attempt } from "../components/toasts";
import { add } from "../uploads/add";
import { coreTexts } from "../i18n";

const texts = () => coreTexts().install.sharedFiles;

/** Lets the user choose a folder for the files, after logging in if necessary. */
export function receiveSharedFiles(shared: File[]) {
  // The names are untrusted, and must not point into other folders.
  const files = shared.map(
    (file) => new File([file], nameOf(file.name), { type: file.type, lastModified: file.lastModified }),
  );

  function upload(target: Target) {
    navigate(folderUrl(findProject(target.project)?.name ?? target.project, target.path));
    attempt(() => add({ files, entries: [], handles: [] }, target));
  }

  createRoot((dispose) =>
    createEffect(() => {
      const first = projects()[0];
      if (!first) return;
      dispose();
      openDialog((close) => (
        <FolderPicker
          title={texts().title(files.length, displayName(files[0]!.name))}
          confirmLabel={texts().here}
          start={{ project: first.id, path: "" }}
          onChoose={upload}
          onClose={close}
        />
      ));
    }),
  );
}

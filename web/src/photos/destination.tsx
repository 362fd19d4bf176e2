// Decides where the Photos page uploads to. A chosen folder applies only until the user leaves the page, so that
// photos never reach a shared project because of a choice that the user has forgotten.

import { createEffect, createSignal, onCleanup } from "solid-js";
import { openDialog } from "../components/dialog";
import type { Target } from "../files/apply-changes";
import { FolderPicker } from "../files/folder-picker";
import { formatFolder } from "../files/locations";
import { featureTexts } from "../i18n/features";
import { isWritable, privateProject, projects } from "../layout/projects";
import { choose, setShownFolder } from "../uploads/add";

const texts = () => featureTexts().photos.destination;

/** Nextcloud's iOS app uploads to the same folder of the private project. */
const DEFAULT_FOLDER = "Photos";

export function createDestination() {
  const [chosen, setChosen] = createSignal<Target>();

  function target(): Target | undefined {
    const project = chosen()?.project ?? privateProject()?.id;
    const path = chosen()?.path ?? DEFAULT_FOLDER;
    if (!project) return undefined;
    // Cameras reuse names such as IMG_0001.JPG, so an equal name does not mean a new version.
    return { project, path, name: formatFolder(project, path), keepsBoth: true, createsFolder: !chosen() };
  }

  // Dropped and pasted files go to the same folder.
  createEffect(() => setShownFolder(target()));
  onCleanup(() => setShownFolder(undefined));

  function change(onChanged?: () => void) {
    const project = target()?.project ?? projects().find(isWritable)!.id;
    openDialog((close) => (
      <FolderPicker
        title={texts().title}
        confirmLabel={texts().confirm}
        start={{ project, path: "" }}
        onChoose={(folder) => {
          setChosen(folder);
          onChanged?.();
        }}
        onClose={close}
      />
    ));
  }

  /** Opens the file picker. A user without a private project chooses a folder first. */
  function addPhotos() {
    const folder = target();
    if (folder) choose(folder, "photos");
    else change(addPhotos);
  }

  return { target, change, addPhotos };
}

// The cover of a folder's tile, which is the first photo in the folder.

import { Show, createSignal, onMount } from "solid-js";
import { api } from "../api/client";
import type { Entry } from "../api/types";
import type { FolderParams } from "../files/folder";
import { kindOf } from "../files/kinds";
import { Thumbnail, hasThumbnail } from "../files/thumbnail";

/** How many entries of a folder, and how many levels of folders, to look at. */
const MAX_ENTRIES = 30;
const MAX_DEPTH = 3;

export function Cover(props: { folder: FolderParams; entry: Entry }) {
  const [photo, setPhoto] = createSignal<Entry>();
  // After an error, the tile simply has no cover.
  onMount(() => findPhoto(props.folder.project, props.entry).then(setPhoto, () => {}));
  return (
    <Show when={photo()}>{(photo) => <Thumbnail folder={props.folder} entry={photo()} size={256} />}</Show>
  );
}

async function findPhoto(project: string, folder: Entry | undefined): Promise<Entry | undefined> {
  for (let depth = 0; depth < MAX_DEPTH && folder?.type === "folder"; depth++) {
    const query: { path: string; limit: number } = { path: folder.path, limit: MAX_ENTRIES };
    const { items } = await api.get("/api/projects/{project}/entries", { params: { project }, query });
    const photo = items.find((entry) => kindOf(entry) === "image" && hasThumbnail(entry));
    if (photo) return photo;
    folder = items[0];
  }
  return undefined;
}

// Shares several photos with one link. A link covers one folder, so the photos are copied into a new folder in
// the user's private project, where nobody else can read them. The server ties each copy to its original.

import { onCleanup } from "solid-js";
import { api } from "../api/client";
import type { Entry, PlacedEntry } from "../api/types";
import { Dialog, openDialog } from "../components/dialog";
import { Field } from "../components/field";
import { Form } from "../components/form";
import { showError } from "../components/toasts";
import { applyChanges } from "../files/apply-changes";
import { checkName, moveOrCopyChange } from "../files/changes";
import { formatFolder } from "../files/locations";
import { joinPath, nameOf, projectOf } from "../files/paths";
import { formatFilenameTime } from "../format";
import { featureTexts } from "../i18n/features";
import { loadProjects, privateProject } from "../layout/projects";
import { createLink, removeLink } from "../sharing/links";
import { fetchReaders } from "../sharing/readers";
import { openShareDialog } from "../sharing/share-dialog";

const texts = () => featureTexts().photos.share;

/** The folder for all copies. It is not translated, so that a change of language does not start a second one. */
const PARENT = "Shared photos";

/** Opens the dialog. Photos without a project of their own belong to `currentProject`. */
export async function sharePhotos(currentProject: string, photos: Entry[]) {
  // The private project may have gained a member since the page loaded.
  await loadProjects();
  const project = privateProject()?.id;
  if (!project) throw new Error(texts().noPrivateProject);

  const placed = photos.map((photo) => ({ ...photo, project: projectOf(photo, currentProject) }));
  openDialog((close) => <SharePhotosDialog project={project} photos={placed} onClose={close} />);
}

function SharePhotosDialog(props: { project: string; photos: PlacedEntry[]; onClose: () => void }) {
  const closed = new AbortController();
  onCleanup(() => closed.abort());

  async function submit(field: (name: string) => string) {
    const project = props.project;
    const path = await copyAndLink(project, checkName(field("name").trim()), props.photos, closed.signal);
    const note = texts().copied(formatFolder(project, path));
    openShareDialog({ project, path, name: nameOf(path), isFolder: true, note });
  }

  return (
    <Dialog title={texts().title(props.photos.length)} onClose={props.onClose}>
      <Form submitLabel={texts().submit} onSubmit={submit}>
        <p class="muted">{texts().about(formatFolder(props.project, PARENT))}</p>
        <Field
          label={texts().name}
          name="name"
          value={formatFilenameTime(new Date().toISOString())}
          required
          autofocus
          autocomplete="off"
          onFocus={(event) => event.currentTarget.select()}
        />
      </Form>
    </Dialog>
  );
}

/** Returns the path of the linked folder. After a failure or a cancellation, the folder is removed again. */
async function copyAndLink(project: string, name: string, photos: PlacedEntry[], signal: AbortSignal) {
  const isParentNew = await prepareParent(project);
  let path: string | undefined;
  try {
    const [folder] = await applyChanges(project, [
      { op: "mkdir", path: joinPath(PARENT, name), on_conflict: "keep_both" },
    ]);
    path = folder!.path!;

    const { members_only } = await fetchReaders(project, path);
    if (!members_only) throw new Error(texts().exposed(formatFolder(project, PARENT)));

    for (const source of new Set(photos.map((photo) => photo.project))) {
      signal.throwIfAborted();
      const group = photos.filter((photo) => photo.project === source);
      const target = { project, path, name };
      await applyChanges(
        source,
        group.map((photo) => moveOrCopyChange("copy", photo.path, source, target)),
      );
    }

    signal.throwIfAborted();
    const link = await createLink(project, path);
    if (signal.aborted) await removeLink(link);
    signal.throwIfAborted();
    return path;
  } catch (error) {
    await discard(project, path, isParentNew).catch(showError);
    throw error;
  }
}

/**
 * Creates the parent folder, with a `.nomedia` file that keeps the copies out of the gallery. Returns false if the
 * folder exists. It is then left alone, because it may hold the user's own photos.
 */
async function prepareParent(project: string): Promise<boolean> {
  const request = { params: { project }, body: { paths: [PARENT] } };
  const [parent] = (await api.post("/api/projects/{project}/entries/lookup", request)).items;
  if (parent) return false;

  const path = joinPath(PARENT, ".nomedia");
  await applyChanges(project, [{ op: "add", path, content: "", parents: true }]);
  return true;
}

/** Purges an unfinished folder, and a new parent folder that nothing else uses. */
async function discard(project: string, path: string | undefined, isParentNew: boolean) {
  if (path) await purge(project, path);
  if (!isParentNew) return;

  const { total } = await api.get("/api/projects/{project}/entries", {
    params: { project },
    query: { path: PARENT },
  });
  if (total === 1) await purge(project, PARENT);
}

async function purge(project: string, path: string) {
  const [deleted] = await applyChanges(project, [{ op: "delete", path }]);
  await api.delete("/api/projects/{project}/trash/{id}", { params: { project, id: deleted!.deleted_id! } });
}

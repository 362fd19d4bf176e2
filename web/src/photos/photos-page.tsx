// The photos and videos of all projects by date taken.

import { Show } from "solid-js";
import { api } from "../api/client";
import { Icon } from "../components/icon";
import { CollectionPage } from "../files/collection-page";
import { createFolder, type EntrySource, type FolderParams } from "../files/folder";
import { isPicture } from "../files/kinds";
import { coreTexts } from "../i18n";
import { featureTexts } from "../i18n/features";
import { isWritable, projects } from "../layout/projects";
import { provideAddCommands } from "../layout/tab-bar";
import { openFile, openFileName, viewerName } from "../viewer/open-file";
import { Viewer } from "../viewer/viewer";
import { createDestination } from "./destination";
import { Gallery } from "./gallery";

const texts = () => featureTexts().photos;

const PARAMS: FolderParams = { project: "", path: "", sort: "taken_at", order: "desc" };

const allPhotos: EntrySource = {
  async request(offset, limit) {
    const page = await api.get("/api/photos", { query: { offset, limit } });
    // IDs are unique only within a project.
    return { ...page, items: page.items.map((item) => ({ ...item, id: `${item.project}:${item.id}` })) };
  },
  isAffectedBy: ({ entry, old_path }) => entry?.type !== "file" || old_path !== null || isPicture(entry),
};

export default function PhotosPage() {
  const photos = createFolder(() => PARAMS, allPhotos);
  const destination = createDestination();
  const canAdd = () => projects().some(isWritable);
  provideAddCommands(() =>
    canAdd() ? [{ name: texts().add, icon: "upload", run: destination.addPhotos }] : [],
  );

  return (
    <CollectionPage
      collection={photos}
      title={coreTexts().photos.title}
      subtitle={
        <Show when={destination.target()}>
          {(target) => (
            <>
              <span class="truncate">{texts().destination.current(target().name)}</span>
              <button class="link" onClick={() => destination.change()}>
                {texts().destination.change}
              </button>
            </>
          )}
        </Show>
      }
      actions={
        <Show when={canAdd()}>
          <button class="btn cta desktop-only" onClick={destination.addPhotos}>
            <Icon name="add" />
            {texts().add}
          </button>
        </Show>
      }
      empty={texts().empty}
      onOpen={(entry) => openFile(viewerName(entry))}
      view={(props) => (
        <>
          <Gallery {...props} />
          <Show when={openFileName()}>
            {(name) => (
              <Viewer folder={photos} commands={props.commands} name={name()} onSelect={props.onSelect} />
            )}
          </Show>
        </>
      )}
    />
  );
}

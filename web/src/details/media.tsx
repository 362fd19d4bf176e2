// The date taken, pixel size and camera of a photo or video.

import { For, Show, createEffect, createSignal } from "solid-js";
import { api } from "../api/client";
import type { Entry } from "../api/types";
import type { FolderParams } from "../files/folder";
import { formatDateTime } from "../format";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().details.summary;

export function MediaDetails(props: { folder: FolderParams; entry: Entry }) {
  const [fetched, setFetched] = createSignal<{ entry: Entry; media: Entry["media"] }>();
  // The server may not have read a new file yet when it was listed.
  createEffect(() => {
    const entry = props.entry;
    const folder = props.folder;
    if (entry.media) return;
    const params = { project: folder.project, path: entry.path };
    api.get("/api/projects/{project}/files/{path}", { params, query: { meta: true, at: folder.at } }).then(
      ({ media }) => setFetched({ entry, media }),
      () => {},
    );
  });
  const rows = () => {
    const media = fetched()?.entry === props.entry ? fetched()!.media : props.entry.media;
    return [
      [texts().taken, media?.taken_at && formatDateTime(media.taken_at)],
      [texts().dimensions, media?.width && `${media.width} × ${media.height}`],
      [texts().camera, media?.camera],
    ].filter(([, value]) => value);
  };
  return (
    <Show when={rows().length > 0}>
      <ul class="detail-list">
        <For each={rows()}>
          {([label, value]) => (
            <li>
              <span class="grow muted">{label}</span>
              <span class="truncate">{value}</span>
            </li>
          )}
        </For>
      </ul>
    </Show>
  );
}

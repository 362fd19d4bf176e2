// The photos and videos of all projects by date taken. Older ones load as the user scrolls.

import { Show, createSignal } from "solid-js";
import { api } from "../api/client";
import type { PlacedEntry } from "../api/types";
import { createCollection, type CollectionResult } from "../files/collection";
import { CollectionPage } from "../files/collection-page";
import { coreTexts } from "../i18n";
import { featureTexts } from "../i18n/features";
import { openFile, openFileName, viewerName } from "../viewer/open-file";
import { Viewer } from "../viewer/viewer";
import { Gallery } from "./gallery";

const PAGE_SIZE = 500;
/** More photos are loaded when the user gets this close to the last one. */
const LOOKAHEAD = 100;

async function load(count: number): Promise<CollectionResult> {
  const items: PlacedEntry[] = [];
  let cursor: string | undefined;
  do {
    const page = await api.get("/api/photos", { query: { cursor, limit: PAGE_SIZE } });
    items.push(...page.items);
    cursor = page.next_cursor ?? undefined;
  } while (cursor && items.length < count);
  return { items, total: cursor ? null : items.length };
}

export default function PhotosPage() {
  const [count, setCount] = createSignal(PAGE_SIZE);
  const collection = createCollection(count, load);

  function loadBeyond(index: number) {
    const { items, total } = collection.loaded()!;
    // The whole list is loaded again, so doubling it keeps the total cost linear.
    if (total === null && index + LOOKAHEAD >= items.length) setCount(2 * items.length);
  }

  return (
    <CollectionPage
      collection={collection}
      title={coreTexts().photos.title}
      empty={featureTexts().photos.empty}
      onOpen={(entry) => openFile(viewerName(entry))}
      view={(props) => (
        <>
          <Gallery {...props} onReach={loadBeyond} />
          <Show when={openFileName()}>
            {(name) => (
              <Viewer
                folder={{ ...collection, setVisibleRange: (_, last) => loadBeyond(last) }}
                commands={props.commands}
                name={name()}
                onSelect={props.onSelect}
              />
            )}
          </Show>
        </>
      )}
    />
  );
}

// All results of a search, as a selectable file list.

import { createMemo } from "solid-js";
import { route } from "../router";
import { createCollection } from "../files/collection";
import { CollectionPage } from "../files/collection-page";
import { featureTexts } from "../i18n/features";
import { search, type KindFilter, type SearchQuery } from "./search";

const texts = () => featureTexts().search.page;

const limit = 1000;

export default function SearchPage() {
  const criteria = createMemo((): SearchQuery => {
    const { query } = route();
    return {
      q: query.get("q") ?? "",
      project: query.get("project") ?? undefined,
      kind: (query.get("kind") as KindFilter | null) ?? undefined,
      days: Number(query.get("days")) || undefined,
      limit,
    };
  });
  const collection = createCollection(() => criteria(), search);
  const subtitle = () => {
    const loaded = collection.loaded();
    if (!loaded) return "";
    const isComplete = loaded.total === loaded.items.length;
    return isComplete ? texts().results(loaded.items.length) : texts().some(loaded.items.length);
  };
  return (
    <CollectionPage
      collection={collection}
      title={texts().title(criteria().q)}
      subtitle={subtitle()}
      empty={{ title: texts().empty }}
    />
  );
}

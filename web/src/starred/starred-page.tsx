import { createMemo } from "solid-js";
import { CollectionPage } from "../files/collection-page";
import { createCollection } from "../files/collection";
import { featureTexts } from "../i18n/features";
import { loadStars, starCount } from "./stars";

const texts = () => featureTexts().starred.page;

export default function StarredPage() {
  const count = createMemo(starCount);
  const collection = createCollection(
    () => count(),
    async () => ({
      items: await loadStars(),
      total: null,
    }),
  );
  return (
    <CollectionPage
      collection={collection}
      title={texts().title}
      empty={{ title: texts().empty, text: texts().emptyHint }}
    />
  );
}

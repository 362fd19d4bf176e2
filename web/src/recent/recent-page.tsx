// The most recently changed files across all projects.

import { api } from "../api/client";
import { createCollection } from "../files/collection";
import { CollectionPage } from "../files/collection-page";
import { featureTexts } from "../i18n";

const texts = () => featureTexts().recent.page;

const limit = 200;

export default function RecentPage() {
  const collection = createCollection(
    () => limit,
    () => api.get("/api/recent", { query: { limit } }),
  );
  return (
    <CollectionPage
      collection={collection}
      title={texts().title}
      empty={{ title: texts().empty, text: texts().emptyHint }}
    />
  );
}

// The files that recently arrived or changed in all projects.

import { api } from "../api/client";
import { createCollection } from "../files/collection";
import { CollectionPage } from "../files/collection-page";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().recent.page;

const limit = 200;

export default function RecentPage() {
  const collection = createCollection(
    () => limit,
    async () => {
      const { items } = await api.get("/api/recent", { query: { limit } });
      // Show the time that the list is sorted by.
      return { items: items.map((item) => ({ ...item, modified_at: item.arrived_at! })) };
    },
  );
  return (
    <CollectionPage
      collection={collection}
      title={texts().title}
      empty={{ title: texts().empty, text: texts().emptyHint }}
    />
  );
}

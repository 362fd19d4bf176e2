// The files of all projects that changed last.

import { call } from "../api/call";
import { createCollection, type Loaded } from "../files/collection";
import { CollectionPage } from "../files/collection-page";
import { words } from "../words";

const texts = words({
  en: { title: "Recent", empty: "Nothing here yet", how: "Files that you or others change are listed here." },
  de: {
    title: "Zuletzt",
    empty: "Hier ist noch nichts",
    how: "Hier stehen Dateien, die du oder andere ändern.",
  },
});

const limit = 200;

export default function RecentPage() {
  const collection = createCollection(
    () => limit,
    () => call<Loaded>("GET", "/api/recent", { query: { limit } }),
  );
  return (
    <CollectionPage
      collection={collection}
      title={texts().title}
      empty={{ title: texts().empty, text: texts().how }}
    />
  );
}

import { createMemo } from "solid-js";
import { CollectionPage } from "../files/collection-page";
import { createCollection } from "../files/collection";
import { words } from "../words";
import { loadStars, starCount } from "./stars";

const texts = words({
  en: {
    title: "Starred",
    empty: "Nothing here yet",
    how: "Mark a file or a folder with a star to find it here.",
  },
  de: {
    title: "Markiert",
    empty: "Hier ist noch nichts",
    how: "Markiere Dateien oder Ordner mit einem Stern.",
  },
});

export default function StarredPage() {
  const collection = createCollection(createMemo(starCount), async () => ({
    items: await loadStars(),
    total: null,
  }));
  return (
    <CollectionPage
      collection={collection}
      title={texts().title}
      empty={{ title: texts().empty, text: texts().how }}
    />
  );
}

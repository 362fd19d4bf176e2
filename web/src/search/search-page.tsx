// All results of a search, as a list from which files can be selected.

import { createMemo } from "solid-js";
import { address } from "../address";
import { createCollection } from "../files/collection";
import { CollectionPage } from "../files/collection-page";
import { number } from "../format";
import { words } from "../words";
import { search, type KindFilter, type Search } from "./matches";

const texts = words({
  en: {
    title: (q: string) => `Results for “${q}”`,
    results: (n: number) => (n === 1 ? "1 result" : `${number(n)} results`),
    some: (n: number) => `The best ${number(n)} results`,
    empty: "Nothing has this in its name.",
  },
  de: {
    title: (q) => `Treffer für „${q}“`,
    results: (n) => `${number(n)} Treffer`,
    some: (n) => `Die besten ${number(n)} Treffer`,
    empty: "Nichts hat das im Namen.",
  },
});

const limit = 1000;

export default function SearchPage() {
  const asked = createMemo((): Search => {
    const { query } = address();
    return {
      q: query.get("q") ?? "",
      project: query.get("project") ?? undefined,
      kind: (query.get("kind") as KindFilter | null) ?? undefined,
      days: Number(query.get("days")) || undefined,
      limit,
    };
  });
  const collection = createCollection(asked, search);
  const about = () => {
    const loaded = collection.loaded();
    if (!loaded) return "";
    const isAll = loaded.total === loaded.items.length;
    return isAll ? texts().results(loaded.items.length) : texts().some(loaded.items.length);
  };
  return (
    <CollectionPage
      collection={collection}
      title={texts().title(asked().q)}
      about={about()}
      empty={{ title: texts().empty }}
    />
  );
}

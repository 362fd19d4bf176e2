// The texts of the pages and dialogs that are loaded on demand. They are too large for the startup budget, so
// they form a chunk of their own, which contains all languages and loads with the first code that imports it.

import { language, type FeatureTexts } from ".";

const catalogs = import.meta.glob<FeatureTexts>("./??.ts", {
  query: "?features",
  import: "features",
  eager: true,
});

export function featureTexts(): FeatureTexts {
  return catalogs[`./${language()}.ts`]!;
}

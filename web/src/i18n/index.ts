// The active language and its texts. These are signals, so the page updates when the language changes.
// `load.ts` fills them from the catalogs in this directory.

import { batch, createSignal } from "solid-js";
import type * as en from "./en";

export type CoreTexts = typeof en.core;
export type FeatureTexts = typeof en.features;
export type GuestTexts = typeof en.guests;

/** A two-letter ISO 639-1 code, which is also the name of the catalog file. */
export type Language = string;

export const DEFAULT_LANGUAGE: Language = "en";

const [language, setLanguage] = createSignal(DEFAULT_LANGUAGE);
const [core, setCore] = createSignal<CoreTexts>();
const [features, setFeatures] = createSignal<FeatureTexts>();
export { language };

/** Returns the texts that are available everywhere. */
export function coreTexts(): CoreTexts {
  return core() ?? notLoaded("call initI18n() first");
}

/** Returns the texts of lazily loaded code. Import that code through `withTexts`. */
export function featureTexts(): FeatureTexts {
  return features() ?? notLoaded("wrap the import() in withTexts()");
}

/** Switches to texts that are already loaded. */
export function activate(code: Language, texts: { core: CoreTexts; features?: FeatureTexts }) {
  batch(() => {
    setLanguage(code);
    setCore(texts.core);
    setFeatures(texts.features);
  });
}

function notLoaded(hint: string): never {
  throw new Error(`texts are not loaded: ${hint}`);
}

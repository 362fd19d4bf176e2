// The active language and its core texts. These are signals, so the page updates when the language changes.
// `load.ts` fills them from the catalogs in this directory.

import { batch, createSignal } from "solid-js";
import type * as en from "./en";

export type CoreTexts = typeof en.core;
export type FeatureTexts = typeof en.features;

/** A two-letter ISO 639-1 code, which is also the name of the catalog file. */
export type Language = string;

export const DEFAULT_LANGUAGE: Language = "en";

const [language, setLanguage] = createSignal(DEFAULT_LANGUAGE);
const [core, setCore] = createSignal<CoreTexts>();
export { language };

/** Returns the texts that are available everywhere. */
export function coreTexts(): CoreTexts {
  const texts = core();
  if (!texts) throw new Error("texts are not loaded: call initI18n() first");
  return texts;
}

/** Switches to texts that are already loaded. */
export function activate(code: Language, texts: CoreTexts) {
  batch(() => {
    setLanguage(code);
    setCore(texts);
  });
}

// The active language and its core texts. These are signals, so the page updates when the language changes.
// `load.ts` fills them from the catalogs in this directory.

import { batch, createSignal } from "solid-js";
import type * as en from "./en";
import { setLanguage, type Language } from "./locale";

export { DEFAULT_LANGUAGE, language, type Language } from "./locale";

export type CoreTexts = typeof en.core;
export type FeatureTexts = typeof en.features;

const [core, setCore] = createSignal<CoreTexts>();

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

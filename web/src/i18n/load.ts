// Discovers the catalogs, and loads the one for the active language.

import { DEFAULT_LANGUAGE, activate, type CoreTexts, type Language } from ".";

// Each query makes the bundler treat a catalog as a separate module, and tree shaking then keeps only the
// requested export.
const names = import.meta.glob<string>("./??.ts", { query: "?name", import: "name", eager: true });
const cores = import.meta.glob<CoreTexts>("./??.ts", { query: "?core", import: "core" });

const pathOf = (code: Language) => `./${code}.ts`;

let requested = DEFAULT_LANGUAGE;

/** Returns the code and display name of each language, with the default language first. */
export function languages(): [code: Language, name: string][] {
  const codes = new Set([DEFAULT_LANGUAGE, ...Object.keys(names).map((path) => path.slice(2, 4))]);
  return [...codes].map((code) => [code, names[pathOf(code)]!]);
}

export function isLanguage(code: string | undefined): code is Language {
  return code !== undefined && pathOf(code) in names;
}

/** Loads the core texts in the language last used in this browser, or else in the browser's language. */
export function initI18n(): Promise<void> {
  const preferred = localStorage.getItem("language") ?? navigator.language.slice(0, 2);
  requested = isLanguage(preferred) ? preferred : DEFAULT_LANGUAGE;
  return load();
}

/** Switches the language, and remembers the choice in this browser. */
export function setLanguage(code: Language): Promise<void> {
  localStorage.setItem("language", code);
  requested = code;
  return load();
}

async function load(): Promise<void> {
  const code = requested;
  const texts = await cores[pathOf(code)]!();
  // A slow download must not overwrite the result of a later request.
  if (code !== requested) return load();

  document.documentElement.lang = code;
  activate(code, texts);
}
